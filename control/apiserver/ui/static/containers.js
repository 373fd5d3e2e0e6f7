// The host's Docker containers, grouped by Compose project, and the content of their details panel.

import { actionList, confirmed, write } from "./actions.js";
import { chart } from "./charts.js";
import { withoutReported } from "./devstatus.js";
import { byId, el, properties, reconcile, setText, tile } from "./dom.js";
import { linkToContainer } from "./links.js";
import { LogView, Poller, containerSource } from "./log.js";
import { LogBuffer } from "./logbuffer.js";
import { formatBytes, formatCpu, formatDuration } from "./quantities.js";
import { appLinks } from "./services.js";
import { getJson } from "./session.js";
import { HEALTH, reasonOf } from "./status.js";
import { containerUrls } from "./urls.js";

/** The commands that work on a container in each state, apart from the states of a stopped container. */
const VERBS = { running: ["exec", "restart", "stop"], paused: ["unpause", "stop"], restarting: ["stop"], removing: [], dead: ["rm"] };
const BUTTONS = { start: "Start", restart: "Restart", stop: "Stop" };
const EVENTS = { create: "Created.", start: "Started.", restart: "Restarted.", stop: "Stopped.", oom: "Ran out of memory.", pause: "Paused.", unpause: "Resumed." };
const MAX_SAMPLES = 300;

/** Draw the containers of `host` that match `filter`, except those that `devProjects` already show. */
export function drawContainers({ containers, network, error }, filter, devProjects) {
  const matching = withoutReported(containers ?? [], devProjects).filter(filter.container);
  const section = byId("containers");
  section.hidden = !matching.length;
  setText(section.querySelector(".remark"), error);
  const row = (container) =>
    el(
      "li",
      { "data-key": container.name },
      tile(container.verdict.health, HEALTH[container.verdict.health].name),
      el("a", { href: linkToContainer(container), title: container.name }, container.service ? container.name.replace(`${container.project}-`, "") : container.name),
      el("span", { class: "addresses" }, container.image),
      el("span", { class: "urls" }, appLinks(containerUrls(container, network).slice(0, 1))),
      el("span", { class: "status" }, container.status),
    );
  const projects = [...new Set(matching.map(({ project }) => project))].sort((a, b) => !a - !b || a.localeCompare(b));
  const group = (project) => [
    el("h3", { "data-key": project }, project ? `Compose project ${project}` : "Standalone"),
    el("ul", { "data-key": project }, matching.filter((container) => container.project === project).map(row)),
  ];
  reconcile(section.querySelector(".projects"), projects.flatMap(group));
}

/** The overview tab of the container that `find()` returns. It polls the details that the list of containers lacks. */
export class ContainerOverview {
  #details = null; // as ../host.py returns them, with the container's `id` and the time `at`
  #samples = [];

  constructor(body, find, host) {
    Object.assign(this, { body, find, host });
    this.update();
    this.poller = new Poller(() => document.hidden || this.#fetch());
  }

  close() {
    this.poller.close();
    this.body = null;
  }

  async #fetch() {
    const id = this.find()?.id;
    const details = id && (await getJson(`/ui/host/containers/${id}/details`).catch(() => null)); // main.js reports a lost connection
    if (!details) return;
    const [before, at] = [this.#details, Date.now()];
    if (before?.id !== id || !details.usage) {
      this.#samples = [];
    } else if (before.usage) {
      const cpu = Math.max(0, details.usage.cpuSeconds - before.usage.cpuSeconds) / ((at - before.at) / 1000);
      this.#samples = [...this.#samples, { at, cpu, memory: details.usage.memory }].slice(-MAX_SAMPLES);
    }
    this.#details = { ...details, id, at };
    this.update();
  }

  update() {
    const container = this.find();
    if (this.body) reconcile(this.body, container ? this.#content(container).filter(Boolean) : [el("p", { class: "remark" }, "The container was removed.")]);
  }

  #content(container) {
    const { id, project, service, ports } = container;
    const { addresses = {}, mounts = [], events = [], limits = {}, checkOutput } = this.#details?.id === id ? this.#details : {};
    const describe = ({ address, publicPort, privatePort, protocol }) => `${publicPort ? `${address}:${publicPort} → ` : ""}${privatePort}/${protocol}`;
    const urls = containerUrls(container, this.host.network);
    const replicas = this.host.containers.filter((other) => service && other.project === project && other.service === service);
    const usage = (title, name, format) => this.#samples.length > 0 && chart(title, this.#samples, name, [[limits[name], "limit"]], format);
    return [
      el("p", { class: "summary", "data-health": container.verdict.health }, container.status),
      usage("CPU", "cpu", formatCpu),
      usage("Memory", "memory", formatBytes),
      properties({
        Problem: container.verdict.isProblem && reasonOf(container.verdict),
        "Health check": checkOutput,
        Log: container.errorLine,
        URL: urls.length > 0 && appLinks(urls),
        Image: container.image,
        Command: container.command,
        Address: Object.values(addresses).filter(Boolean).join(", "),
        Networks: Object.keys(addresses).join(", "),
        Ports: ports.map(describe).join(", "),
        Mounts: mounts.join(", "),
        Project: project,
        Service: service,
        Replicas: replicas.length > 0 && replicas.flatMap((replica) => [el("a", { href: linkToContainer(replica) }, replica.name), " "]),
        ID: id.slice(0, 12),
      }),
      actionList((VERBS[container.state] ?? ["start", "rm"]).map((verb) => this.#action(container, verb))),
      events.length > 0 && el("h3", {}, "Events"),
      el("ol", { class: "events" }, events.map(eventItem)),
    ];
  }

  #action({ id, name }, verb) {
    const path = `/ui/host/containers/${id}`;
    const proceed = () => write("POST", `${path}/${verb}`).then(() => this.host.refresh());
    const work = async () => {
      const isLost = verb === "stop" && (await getJson(`${path}/details`)).isAutoRemoved;
      return confirmed(isLost && `Stop ${name}? This cannot be reverted, because it is then removed with its files.`, proceed);
    };
    return [BUTTONS[verb] ?? verb, `ctl container ${verb === "exec" ? `exec -it ${name} sh` : `${verb} ${name}`}`, BUTTONS[verb] && work];
  }
}

function eventItem({ at, action, code }) {
  const text = action === "die" ? `Exited with code ${code}.` : (EVENTS[action] ?? `Became ${action.split(" ").at(-1)}.`); // "health_status: healthy"
  return el("li", { "data-key": `${at} ${action}` }, el("time", {}, `${formatDuration(Math.max(0, Date.now() - at))} ago`), el("span", {}, text));
}

/** Show the log of the container that `find()` returns, also after it is recreated. Returns an object to close. */
export function followContainerLog(root, find) {
  const [view, buffer] = [new LogView(root), new LogBuffer()];
  const firstId = find().id;
  const read = async () => {
    const id = find()?.id;
    await buffer.read(id ? [{ ...containerSource(id), opening: () => id !== firstId && "the container was recreated" }] : []);
    view.show(buffer.lines, [id ? (buffer.errors[0]?.message ?? (!buffer.lines.length && "The log is empty.")) : "The container was removed."]);
  };
  return new Poller(read, () => buffer.close());
}
