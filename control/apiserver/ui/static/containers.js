// The host's Docker containers, grouped by Compose project, and the content of their details panel. Read-only.

import { command } from "./actions.js";
import { byId, el, properties, reconcile, setText } from "./dom.js";
import { linkToContainer } from "./links.js";
import { stripControls } from "./log.js";
import { appLinks } from "./services.js";
import { request } from "./session.js";
import { HEALTH } from "./status.js";
import { containerUrls } from "./urls.js";

const LOG_POLL_MS = 1500;

/** The state of a container, in the terms of pods. `docker stop` causes the exit codes 137 and 143. */
function healthOf({ state, status }) {
  if (state === "running") return status.includes("(unhealthy)") ? "failing" : status.includes("(health: starting)") ? "starting" : "ready";
  if (state === "exited") return /\((0|137|143)\)/.test(status) ? "completed" : "failing";
  return { created: "pending", paused: "pending", removing: "terminating" }[state] ?? "failing";
}

/** Draw the containers of `host` that match `filter`. */
export function drawContainers({ containers, network, error }, filter) {
  const matching = (containers ?? []).filter((container) => filter.matches(`${container.name} ${container.project}`.toLowerCase(), healthOf(container)));
  const section = byId("containers");
  section.hidden = !matching.length;
  setText(section.querySelector(".remark"), error);
  const row = (container) =>
    el(
      "li",
      {},
      el("span", { class: "tile", "data-health": healthOf(container), role: "img", "aria-label": HEALTH[healthOf(container)].name }),
      el("a", { href: linkToContainer(container), title: container.name }, container.service ? container.name.replace(`${container.project}-`, "") : container.name),
      el("span", { class: "addresses" }, container.image),
      el("span", { class: "urls" }, appLinks(containerUrls(container, network))),
      el("span", { class: "status" }, container.status),
    );
  const projects = [...new Set(matching.map(({ project }) => project))].sort((a, b) => !a - !b || a.localeCompare(b));
  const lists = section.querySelector(".projects");
  const group = (project) => [el("h3", {}, project ? `Compose project ${project}` : "Standalone"), el("ul")];
  // The rows are updated one by one, so that a link keeps the focus while a status changes.
  if (lists.dataset.key !== JSON.stringify(projects)) lists.replaceChildren(...projects.flatMap(group));
  lists.dataset.key = JSON.stringify(projects);
  lists.querySelectorAll("ul").forEach((list, index) => {
    const rows = matching.filter(({ project }) => project === projects[index]).map(row);
    if (list.children.length !== rows.length) list.replaceChildren(...rows);
    else rows.forEach((item, position) => reconcile(list.children[position], [...item.children]));
  });
}

/** Render the overview tab of a container into `body`. */
export function renderContainer(body, container, network) {
  const { name, project, service, ports } = container;
  const describe = ({ address, publicPort, privatePort, protocol }) => `${publicPort ? `${address}:${publicPort} → ` : ""}${privatePort}/${protocol}`;
  const urls = containerUrls(container, network);
  const verbs = container.state === "running" ? [`exec -it ${name} sh`, `restart ${name}`, `stop ${name}`] : [`start ${name}`, `rm ${name}`];
  reconcile(body, [
    el("p", { class: "summary", "data-health": healthOf(container) }, container.status),
    properties({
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

/** The last lines of a container's log, followed as it grows. */
export class ContainerLog {
  #isClosed = false;

  constructor(root, { id }) {
    this.id = id;
    this.text = el("pre", { class: "log", tabindex: "0", role: "log", "aria-live": "off", "aria-label": "Log" });
    this.state = el("p", { class: "remark", role: "status" });
    root.replaceChildren(this.text, this.state);
    this.#poll();
  }

  close() {
    this.#isClosed = true;
  }

  async #poll() {
    if (this.#isClosed) return;
    if (!document.hidden) await this.#fetch().catch((err) => setText(this.state, err.message));
    setTimeout(() => this.#poll(), LOG_POLL_MS);
  }

  async #fetch() {
    const log = await (await request(`/ui/host/containers/${this.id}/log`)).text();
    const { text: box } = this;
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
    setText(box, stripControls(log));
    setText(this.state, log ? "" : "The log is empty.");
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  }
}
