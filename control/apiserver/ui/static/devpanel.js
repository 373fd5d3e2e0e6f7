// The panel of a project of `ctl dev`, or of one of its services: its state, its log, and the log of its last build.

import { buildSummary, errorText, problemOf, rebuildButton, stateBadge, urlOf } from "./dev.js";
import { logOf } from "./devlogs.js";
import { el, isScrolledToEnd, reconcile } from "./dom.js";
import { isKnown, pluralOf } from "./kinds.js";
import { linkTo, linkToContainer, linkToProject } from "./links.js";
import { LogView, Poller } from "./log.js";
import { merge, stripControls } from "./logbuffer.js";
import { hasEngineAccess } from "./session.js";
import { moment } from "./timetravel.js";

/** The HTTP status codes that are expected while a container is being created or removed. */
const TRANSIENT_CODES = [400, 404];

export class ProjectPanel {
  #poller = null;
  #buildText = null;

  /** `projects()` returns the current projects. Without `service`, the panel has the logs of all services. */
  constructor(root, { namespace, name, part, service = "" }, projects) {
    Object.assign(this, { serviceName: service, showsBuild: part === "build" && Boolean(service) });
    this.find = () => projects().find((project) => project.namespace === namespace && project.configMap === name);
    this.title = el("h2", { id: "details-title", tabindex: "-1" }, service || "All services");
    [this.kind, this.facts, this.tabs] = [el("p", { class: "kind" }), el("div", { class: "facts" }), el("nav", { "aria-label": "Tabs" })];
    [this.problem, this.body] = [el("div"), el("div", { class: "part" })];
    root.replaceChildren(el("a", { class: "close", href: "#", "aria-label": "Close" }, "×"), this.kind, this.title, this.facts, this.tabs, this.problem, this.body);
    this.update();
  }

  close() {
    this.#poller?.close();
  }

  /** Show the newest state. When `ctl dev` stops, the log stays. */
  update() {
    const project = this.find();
    const service = project?.services.find(({ name }) => name === this.serviceName);
    if (!project || (this.serviceName && !service)) {
      return reconcile(this.facts, [el("span", { class: "remark" }, project ? "The project has no such service." : "“ctl dev” is not running for this project.")]);
    }
    Object.assign(this, { project, services: service ? [service] : project.services });
    reconcile(this.kind, [el("span", {}, `${service ? "service of " : ""}project ${project.name}`, moment() && el("b", {}, ", as it is now"))]);
    reconcile(this.facts, [...(service ? [stateBadge(service), urlOf(service), buildSummary(service)] : []), rebuildButton(project, service)].filter(Boolean));
    reconcile(this.tabs, this.#tabs(project, service));
    reconcile(this.problem, [project.error && errorText(project.error), service && !this.showsBuild && problemOf(project, service)].filter(Boolean));
    if (this.showsBuild) this.#drawBuild(service);
    else this.#poller ??= this.#followLog();
  }

  #tabs(project, service) {
    const tab = (label, href, isCurrent = false) => href && el("a", { href, "aria-current": isCurrent && "page" }, label);
    const { workload, pods: [pod] = [], containers: [container] = [] } = service ?? {};
    const hasWorkload = workload && isKnown(pluralOf(workload.kind));
    return [
      tab("Log", linkToProject(project, service), !this.showsBuild),
      (service?.canRebuild || service?.buildLog) && tab("Build", linkToProject(project, service, "build"), this.showsBuild),
      hasWorkload ? tab(workload.kind, linkTo({ metadata: workload }, pluralOf(workload.kind))) : pod && tab("Pod", linkTo({ metadata: pod })),
      pod && tab("Terminal", linkTo({ metadata: pod }, "pods", "terminal")),
      container && hasEngineAccess() && tab("Terminal", linkToContainer(container, "terminal")),
      container && hasEngineAccess() && tab("Container", linkToContainer(container)),
    ].filter(Boolean);
  }

  #followLog() {
    const view = new LogView(this.body);
    const logs = () => this.services.map((service) => logOf(this.project, service));
    const draw = (ifEmpty) => {
      const lines = merge(logs().map((log) => log.lines));
      const error = logs().flatMap((log) => log.errors).find(({ code }) => !TRANSIENT_CODES.includes(code));
      const isDenied = this.project.isOnEngine && !hasEngineAccess();
      view.show(lines, [isDenied ? "This session has no access to the Docker engine." : (error?.message ?? (!lines.length && ifEmpty))]);
    };
    const emptyText = () => (this.services.every(({ state }) => state === "local") ? "The program runs on the host, and its output is in the terminal of ctl dev." : "The log is empty.");
    draw("Loading …");
    return new Poller(() => Promise.all(logs().map((log) => log.refresh())).then(() => draw(emptyText())));
  }

  #drawBuild({ buildLog, buildErrorLine }) {
    if (buildLog === this.#buildText) return;
    this.#buildText = buildLog;
    const box = this.body.firstChild ?? this.body.appendChild(el("pre", { class: "log build", tabindex: "0", "aria-label": "Build log" }));
    const isAtEnd = isScrolledToEnd(box);
    const lines = (buildLog.trimEnd() || "There is no build output.").split("\n");
    reconcile(box, lines.map((line, index) => el("div", { class: buildErrorLine >= 0 && index >= buildErrorLine && "failure" }, stripControls(line) || " ")));
    const error = box.querySelector(".failure");
    if (error) box.scrollTop = error.offsetTop - box.clientHeight * 0.7; // the cause is in the lines above it
    else if (isAtEnd) box.scrollTop = box.scrollHeight;
  }
}
