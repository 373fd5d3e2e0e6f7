// The details panel (story) of one object. The URL selects it: #/pods/NAMESPACE/NAME, or for example #/.../NAME/log.
// While the slider is in the past, so is everything here.

import { el, say } from "./dom.js";
import { tell } from "./facts.js";
import { VERSIONS, pathOf, singularOf } from "./kinds.js";
import { Former, Live, exactly } from "./live.js";
import { Log } from "./log.js";
import { selectedBy } from "./model.js";
import { moment } from "./past.js";
import { linkTo } from "./picture.js";
import { ask } from "./session.js";
import { Terminal } from "./terminal.js";
import { Reasons } from "./why.js";

const WITHOUT_LOG = ["nodes", "ingresses", "cronjobs", "gatewayclasses", "gateways", "httproutes", "grpcroutes"];
const PARTS = { "": "Overview", log: "Log", terminal: "Terminal", yaml: "YAML" };

export class Story {
  #target = null; // {plural, namespace, name, part, container, previous}
  #moment = null; // for which the lists below were made
  #own = null; // a list with only this object, for kinds that the main view does not watch
  #events = null;
  #reasons = null;
  #last = null; // the object as it was last seen: it may be gone
  #part = null; // what shows a log or a terminal
  #isDrawn = false; // whether a part that does not change is there
  #opener = null;

  constructor(root, { lists, past, usage, model }) {
    Object.assign(this, { root, lists, past, usage, model });
    addEventListener("keydown", (event) => {
      const isTyping = event.target.closest?.("textarea, select, #filter") || event.target.matches?.("#search, #command") && event.target.value;
      if (event.key === "Escape" && !isTyping && this.#target) location.hash = "#";
    });
  }

  /** Show the object that the URL names. */
  route() {
    const [start, plural, namespace, name, part = "", container, previous] = location.hash.split("/").map(decodeURIComponent);
    const wanted = start === "#" && plural in VERSIONS && name && part in PARTS ? { plural, namespace, name, part, container, previous: Boolean(previous) } : null;
    const isMoved = this.#moment !== moment();
    const isOther = !wanted || ["plural", "namespace", "name"].some((key) => wanted[key] !== this.#target?.[key]);
    const isSame = !isOther && !isMoved;
    const hadFocus = this.root.contains(document.activeElement);
    this.#moment = moment();
    this.#part?.close();
    this.#part = null;
    if (!isSame) this.#leave();
    this.#target = wanted;
    document.body.classList.toggle("reading", Boolean(wanted));
    document.body.classList.toggle("wide", part === "terminal" || part === "log");
    this.root.hidden = !wanted;
    if (!wanted) return this.#back();
    if (!isSame) this.#follow();
    this.#frame();
    if (isOther) this.title.focus();
    else if (hadFocus && !this.root.contains(document.activeElement)) this.root.querySelector("[aria-current]")?.focus();
  }

  #leave() {
    this.#own?.close();
    this.#events?.close();
    this.#reasons?.close();
    this.#own = this.#events = this.#last = null;
  }

  #back() {
    this.#opener?.focus?.();
    this.#opener = null;
  }

  #follow() {
    this.#opener ??= document.activeElement;
    const { plural, namespace, name } = this.#target;
    const changed = () => this.update();
    const chosen = (field) => `fieldSelector=${encodeURIComponent(`${field}=${name}`)}`;
    const list = (path, query) => (moment() ? new Former(path, changed, query, moment().version) : new Live(path, changed, query));
    if (moment() || !(plural in this.lists)) this.#own = list(pathOf(plural, namespace), chosen("metadata.name"));
    this.#reasons = new Reasons(this.#target, changed);
    this.#events = list(pathOf("pods", namespace).replace(/pods$/, "events"), chosen("involvedObject.name"));
  }

  #frame() {
    const { plural, namespace, name, part } = this.#target;
    const object = { metadata: { name, namespace } };
    const has = { log: !WITHOUT_LOG.includes(plural), terminal: plural === "pods" && !moment() };
    const parts = Object.entries(PARTS).filter(([each]) => has[each] ?? true);
    this.title = el("h2", { id: "story-title", tabindex: "-1" }, name);
    this.body = el("div", { class: "part" });
    const kind = singularOf(plural);
    const when = moment() && el("b", {}, `, as it was at ${new Date(moment().at).toLocaleTimeString("en-GB")}`);
    this.root.replaceChildren(
      el("a", { class: "close", href: "#", "aria-label": "Close" }, "×"),
      el("p", { class: "kind" }, namespace ? `${kind} in ${namespace}` : kind, when),
      this.title,
      el(
        "nav",
        { "aria-label": "Tabs" },
        parts.map(([each, word]) =>
          el("a", { href: linkTo(object, plural, each), "aria-current": each === part && "page" }, word),
        ),
      ),
      this.body,
    );
    this.#isDrawn = false;
    this.update();
  }

  get #object() {
    const { plural, namespace, name } = this.#target;
    const isIt = ({ metadata }) => metadata.name === name && (metadata.namespace ?? "") === namespace;
    return (this.#own ?? this.lists[plural]).items.find(isIt);
  }

  /** Show the newest state. */
  update() {
    if (!this.#target) return;
    if (this.#moment !== moment()) return this.route();
    const object = this.#object;
    const isGone = Boolean(this.#last) && !object;
    this.#last = object ?? this.#last;
    const source = this.#own ?? this.lists[this.#target.plural];
    if (!this.#last) {
      const why = source.state === "loading" ? "Loading …" : source.state === "refused" ? source.why : `No object with this name ${moment() ? "existed at that time" : "exists"}.`;
      return this.#tell(null, why);
    }
    const { part } = this.#target;
    this.#reasons.follow(this.#last.metadata.resourceVersion);
    if (part === "") this.#tell(this.#last, isGone ? "The object was deleted. This is its last known state." : "", isGone);
    else if (part === "yaml") this.#isDrawn || this.#yaml();
    else if (part === "terminal" && (moment() || this.#target.plural !== "pods")) this.#remark("A terminal is available only for pods, and not in the past.");
    else if (part === "terminal") this.#part ??= new Terminal(this.body, this.#last);
    else if (this.#part || this.#pods().length) this.#part ??= new Log(this.body, () => this.#pods(), this.#target);
    else this.#remark("There are no pods, so there are no logs.");
  }

  /** The object if it is a pod, or else its pods. */
  #pods() {
    return this.#target.plural === "pods" ? [this.#last] : selectedBy(this.#last, this.past.objects?.pods ?? this.lists.pods.items);
  }

  #remark(text) {
    this.body.replaceChildren(el("p", { class: "remark" }, text));
  }

  #tell(object, remark, isGone = false) {
    const events = this.#events.items.filter((each) => !object || !each.involvedObject.uid || isAbout(each, object));
    const answer = isGone ? { history: this.#reasons.answer.history } : this.#reasons.answer;
    tell(this.body, { ...this.#target, object, remark, isGone, events, answer, usage: this.usage, model: this.model(), lists: this.lists });
  }

  async #yaml() {
    const { plural, namespace, name } = this.#target;
    const text = el("pre", { tabindex: "0", "aria-label": `YAML of ${name}` }, "Loading …");
    this.body.replaceChildren(text);
    this.#isDrawn = true;
    const path = pathOf(plural, namespace);
    const former = moment() && `${path}?fieldSelector=${encodeURIComponent(`metadata.name=${name}`)}&${exactly(moment().version)}`;
    try {
      const answer = await ask(former || `${path}/${encodeURIComponent(name)}`, { headers: { Accept: "application/yaml" } });
      const whole = await answer.text();
      const yaml = former ? onlyItem(whole) : whole; // only lists have a past
      say(text, yaml.replace(/^ {2}managedFields:\n(?: {2}[- ].*\n)*/m, ""));
    } catch (err) {
      say(text, err.message);
    }
  }
}

/** The YAML of the only item of a list. */
function onlyItem(list) {
  const type = list.match(/^(apiVersion|kind): .*\n/gm).join("").replace(/List$/m, "");
  const item = /^items:\n((?:[- ].*\n|\n)*)/m.exec(list)[1].replace(/^[- ] /gm, "");
  return /^kind: /m.test(item) ? item : type + item;
}

/** Events of a node carry its name in place of its uid. */
const isAbout = ({ involvedObject }, { metadata }) => [metadata.uid, metadata.name].includes(involvedObject.uid);
