// The host's Docker containers, grouped by Compose project, and the content of their details panel. Read-only.

import { command } from "./actions.js";
import { byId, el, properties, reconcile, setText } from "./dom.js";
import { linkToContainer } from "./links.js";
import { LogView, Poller, containerSource } from "./log.js";
import { LogBuffer } from "./logbuffer.js";
import { appLinks } from "./services.js";
import { HEALTH, reasonOf } from "./status.js";
import { containerUrls } from "./urls.js";

/** The commands that work on a container in each state, apart from the states of a stopped container. */
const VERBS = { running: ["exec", "restart", "stop"], paused: ["unpause", "stop"], restarting: ["stop"], removing: [], dead: ["rm"] };

/** Draw the containers of `host` that match `filter`, except those that `devProjects` already show. */
export function drawContainers({ containers, network, error }, filter, devProjects) {
  const shown = new Set(devProjects.flatMap(({ services }) => services).flatMap((service) => service.containers.map(({ name }) => name)));
  const others = (containers ?? []).filter(({ name }) => !shown.has(name));
  const matching = others.filter(filter.container);
  const section = byId("containers");
  section.hidden = !matching.length;
  setText(section.querySelector(".remark"), error);
  const row = (container) =>
    el(
      "li",
      { "data-key": container.name },
      el("span", { class: "tile", "data-health": container.verdict.health, role: "img", "aria-label": HEALTH[container.verdict.health].name }),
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

/** Render the overview tab of a container into `body`. */
export function renderContainer(body, container, network) {
  const { name, project, service, ports } = container;
  const describe = ({ address, publicPort, privatePort, protocol }) => `${publicPort ? `${address}:${publicPort} → ` : ""}${privatePort}/${protocol}`;
  const urls = containerUrls(container, network);
  const verbs = (VERBS[container.state] ?? ["start", "rm"]).map((verb) => (verb === "exec" ? `exec -it ${name} sh` : `${verb} ${name}`));
  reconcile(body, [
    el("p", { class: "summary", "data-health": container.verdict.health }, container.status),
    properties({
      Problem: container.verdict.isProblem && reasonOf(container.verdict),
      Log: container.errorLine,
      URL: urls.length > 0 && appLinks(urls),
      Image: container.image,
      Command: container.command,
      Ports: ports.map(describe).join(", "),
      Project: project,
      Service: service,
      ID: container.id.slice(0, 12),
    }),
    el("h3", {}, "Commands"),
    el("ul", { class: "actions" }, verbs.map((verb) => el("li", {}, ...command(`ctl container ${verb}`)))),
  ]);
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
