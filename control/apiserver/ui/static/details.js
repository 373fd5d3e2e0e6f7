// The details panel of one object. The URL selects it: #/pods/NAMESPACE/NAME, or for example #/.../NAME/log.
// Docker containers have the kind "docker", and the projects of `ctl dev` "dev".
// If the time slider selects a past moment, the panel shows that moment too.

import { ContainerOverview, followContainerLog } from "./containers.js";
import { ProjectPanel } from "./devpanel.js";
import { el, setText } from "./dom.js";
import { WORKLOADS, isKnown, pathOf, singularOf } from "./kinds.js";
import { PROJECT, currentRoute, linkTo, linkToContainer } from "./links.js";
import { LiveList, PastList, atVersion } from "./live.js";
import { Log } from "./log.js";
import { selectedBy } from "./model.js";
import { renderOverview } from "./overview.js";
import { NetworkError, hasEngineAccess, request } from "./session.js";
import { isJudgedAlone, subjectOf } from "./subjects.js";
import { Terminal } from "./terminal.js";
import { moment } from "./timetravel.js";
import { Verdicts } from "./verdicts.js";
import { Insight } from "./why.js";

const DOCKER = "docker";
const WITH_LOG = [...WORKLOADS, "pods", "services", DOCKER];
const TABS = { "": "Overview", log: "Log", terminal: "Terminal", yaml: "YAML" };

export class Details {
  #target = null; // {plural, namespace, name, part, container, previous}
  #moment = null; // the point in time for which the lists below were loaded
  #list = null; // a list with only this object
  #events = null;
  #insight = null;
  #verdicts = new Verdicts();
  #last = null; // the object as it was last seen: it may be gone
  #part = null; // the open log, terminal or container overview
  #yamlVersion = null; // the resource version that the YAML tab shows, or is loading
  #opener = null;

  constructor(root, { lists, past, usage, model, host, projects }) {
    Object.assign(this, { root, lists, past, usage, model, host, projects });
    addEventListener("keydown", (event) => {
      const isTyping = event.target.closest?.("textarea, select, #filter") || event.target.matches?.("#search, #command") && event.target.value;
      if (event.key === "Escape" && !isTyping && this.#target) location.hash = "#";
    });
  }

  /** Show the object that the URL names. */
  route() {
    const [plural, namespace, name, part = "", container, previous] = currentRoute();
    const isValid = plural === PROJECT || ((plural === DOCKER || isKnown(plural)) && Object.hasOwn(TABS, part));
    const target = isValid && name ? { plural, namespace, name, part, container, previous: Boolean(previous) } : null;
    const isMoved = this.#moment !== moment();
    const isOther = !target || ["plural", "namespace", "name"].some((key) => target[key] !== this.#target?.[key]);
    const isSame = !isOther && !isMoved;
    const hadFocus = this.root.contains(document.activeElement);
    this.#moment = moment();
    this.#part?.close();
    this.#part = null;
    if (!isSame) this.#closeLists();
    this.#target = target;
    document.body.classList.toggle("has-details", Boolean(target));
    document.body.classList.toggle("wide", part === "terminal" || part === "log" || plural === PROJECT);
    this.root.hidden = !target;
    if (!target) return this.#clear(hadFocus);
    if (!isSame) this.#follow();
    if (plural === PROJECT) this.#openProject();
    else this.#drawFrame();
    if (isOther) this.title.focus();
    else if (hadFocus && !this.root.contains(document.activeElement)) this.root.querySelector("[aria-current]")?.focus();
  }

  get isOpen() {
    return Boolean(this.#target);
  }

  /** The namespace of the object that is shown, if it has one. */
  get namespace() {
    return this.#target?.namespace;
  }

  #closeLists() {
    this.#list?.close();
    this.#events?.close();
    this.#insight?.close();
    this.#list = this.#events = this.#last = null;
  }

  /** Empty the closed panel, and return the focus to where it was, unless the user has moved it elsewhere. */
  #clear(hadFocus) {
    this.root.replaceChildren();
    if (hadFocus || document.activeElement === document.body) this.#opener?.focus?.();
    this.#opener = null;
  }

  #follow() {
    this.#opener ??= document.activeElement;
    const { plural, namespace, name } = this.#target;
    if (plural === DOCKER || plural === PROJECT) return;
    const changed = () => this.update();
    const list = (path, query) => (moment() ? new PastList(path, changed, query, moment().version) : new LiveList(path, changed, query));
    this.#list = list(pathOf(plural, namespace), fieldSelector("metadata.name", name));
    this.#insight = new Insight(this.#target, changed);
    this.#events = list(pathOf("pods", namespace).replace(/pods$/, "events"), fieldSelector("involvedObject.name", name));
  }

  #openProject() {
    this.#part = new ProjectPanel(this.root, { ...this.#target, service: this.#target.container }, this.projects);
    this.title = this.#part.title;
  }

  #drawFrame() {
    const { plural, namespace, name, part } = this.#target;
    const object = { metadata: { name, namespace } };
    const has = { log: WITH_LOG.includes(plural), yaml: plural !== DOCKER, terminal: plural === DOCKER || (plural === "pods" && !moment()) };
    const parts = Object.entries(TABS).filter(([tab]) => has[tab] ?? true);
    this.title = el("h2", { id: "details-title", tabindex: "-1" }, name);
    this.body = el("div", { class: "part" });
    const kind = plural === DOCKER ? "Docker container" : singularOf(plural);
    const when = moment() && el("b", {}, plural === DOCKER ? ", as it is now" : `, as it was at ${new Date(moment().at).toLocaleTimeString("en-GB")}`);
    this.root.replaceChildren(
      el("a", { class: "close", href: "#", "aria-label": "Close" }, "×"),
      el("p", { class: "kind" }, namespace ? `${kind} in ${namespace}` : kind, when),
      this.title,
      el(
        "nav",
        { "aria-label": "Tabs" },
        parts.map(([tab, label]) =>
          el("a", { href: linkTo(object, plural, tab), "aria-current": tab === part && "page" }, label),
        ),
      ),
      this.body,
    );
    this.#yamlVersion = null;
    this.update();
  }

  get #object() {
    const { namespace, name } = this.#target;
    const isTarget = ({ metadata }) => metadata.name === name && (metadata.namespace ?? "") === namespace;
    return this.#list.items.find(isTarget);
  }

  /** Show the newest state. */
  update() {
    if (!this.#target) return;
    if (this.#target.plural === PROJECT) return this.#part.update();
    if (this.#moment !== moment()) return this.route();
    if (this.#target.plural === DOCKER) return this.#updateContainer();
    const object = this.#object;
    const isGone = Boolean(this.#last) && !object;
    this.#last = object ?? this.#last;
    const source = this.#list;
    if (!this.#last) {
      const why = source.state === "loading" ? "Loading …" : ["refused", "lost"].includes(source.state) ? source.why : `No object with this name ${moment() ? "existed at that time" : "exists"}.`;
      return this.#target.part ? this.#remark(why) : this.#overview(null, why);
    }
    const { part } = this.#target;
    this.#insight.follow(this.#last.metadata.resourceVersion);
    if (part === "") this.#overview(this.#last, isGone ? "The object was deleted. This is its last known state." : "", isGone);
    else if (part === "yaml") this.#yaml(object?.metadata.resourceVersion ?? "");
    else if (part === "terminal" && (moment() || this.#target.plural !== "pods")) this.#remark("A terminal is available only for pods and containers, and not in the past.");
    else if (part === "terminal") this.#part ??= new Terminal(this.body, () => `${pathOf("pods", this.namespace)}/${encodeURIComponent(this.#target.name)}/exec`, this.#last);
    else if (this.#part || this.#pods().length) this.#part ??= new Log(this.body, () => this.#pods(), this.#target);
    else if (this.lists.pods.state === "refused") this.#remark(this.lists.pods.why);
    else this.#remark("There are no pods, so there are no logs.");
  }

  #updateContainer() {
    const { name, part } = this.#target;
    const find = () => this.host.containers?.find((container) => container.name === name);
    const container = find();
    const renamed = !container && this.host.containers?.find(({ id }) => id === this.#last?.id);
    if (renamed) return location.replace(linkToContainer(renamed, part));
    this.#last = container ?? this.#last;
    if (this.#part) return this.#part.update?.(); // a log continues with the next container of that name
    if (!container) this.#remark(this.host.containers ? "No container with this name exists." : this.host.error || (hasEngineAccess() ? "Loading …" : "This session has no access to the Docker engine."));
    else if (part === "log") this.#part = followContainerLog(this.body, find);
    else if (part === "terminal") this.#part = new Terminal(this.body, () => `/ui/host/containers/${find()?.id}/exec`);
    else this.#part = new ContainerOverview(this.body, find, this.host);
  }

  /** Return the object itself if it is a pod, or else the object's pods. */
  #pods() {
    if (!WITH_LOG.includes(this.#target.plural)) return [];
    return this.#target.plural === "pods" ? [this.#last] : selectedBy(this.#last, this.past.objects?.pods ?? this.lists.pods.items);
  }

  #remark(text) {
    this.body.replaceChildren(el("p", { class: "remark" }, text));
  }

  #overview(object, remark, isGone = false) {
    const events = this.#events.items.filter((event) => !object || !event.involvedObject.uid || isAbout(event, object));
    const insight = isGone ? { history: this.#insight.data.history } : this.#insight.data;
    const { plural } = this.#target;
    if (object && !isGone && isJudgedAlone(plural)) this.#verdicts.follow([subjectOf(plural, object, this.model())], () => this.update());
    const verdict = object && this.#verdicts.has(object) ? this.#verdicts.of(object) : null;
    renderOverview(this.body, { ...this.#target, object, verdict, remark, isGone, events, eventsRefusal: this.#events.state === "refused" && this.#events.why, insight, usage: this.usage, model: this.model(), lists: this.lists });
  }

  /** Load the YAML again if the object has a new `version`, which is empty once the object is deleted. */
  async #yaml(version) {
    const { plural, namespace, name } = this.#target;
    if (version === this.#yamlVersion) return;
    this.#yamlVersion = version;
    if (plural === "secrets") return this.#remark(`The web UI does not show the values of Secrets. Run: ctl get secret/${name} -n ${namespace} -o yaml`);
    if (!this.body.querySelector("pre")) this.body.replaceChildren(el("pre", { tabindex: "0", "aria-label": `YAML of ${name}` }, "Loading …"));
    const text = this.body.querySelector("pre");
    const show = (content) => version === this.#yamlVersion && setText(text, content); // responses can overtake each other
    if (!version) return show("The object was deleted.");
    const path = pathOf(plural, namespace);
    const pastList = moment() && `${path}?${fieldSelector("metadata.name", name)}&${atVersion(moment().version)}`;
    try {
      const response = await request(pastList || `${path}/${encodeURIComponent(name)}`, { headers: { Accept: "application/yaml" } });
      const whole = await response.text();
      const yaml = pastList ? onlyItem(whole) : whole; // past versions can only be read with a list request
      show(yaml.replace(/^ {2}managedFields:\n(?: {2}[- ].*\n)*/m, ""));
    } catch (err) {
      show(err.message);
      if (err instanceof NetworkError) this.#yamlVersion = null; // the next update tries again
    }
  }
}

/** The query that selects objects by a field. The names of some kinds, such as ClusterRoles, may contain "=" and ",". */
const fieldSelector = (field, value) => `fieldSelector=${encodeURIComponent(`${field}=${value.replace(/[\\,=]/g, "\\$&")}`)}`;

/** The YAML of the only item of a list. */
function onlyItem(list) {
  const type = list.match(/^(apiVersion|kind): .*\n/gm).join("").replace(/List$/m, "");
  const item = /^items:\n((?:[- ].*\n|\n)*)/m.exec(list)[1].replace(/^[- ] /gm, "");
  return /^kind: /m.test(item) ? item : type + item;
}

/** Whether an event is about an object. Events about a node have the node's name in the uid field. */
const isAbout = ({ involvedObject }, { metadata }) => [metadata.uid, metadata.name].includes(involvedObject.uid);
