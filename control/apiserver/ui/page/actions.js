// The actions that change the cluster: restart, scale, delete and undo. Each is a command to copy, and has a button
// only while the user allows changes. The last change can be reverted.

import { byId, el } from "./dom.js";
import { pathOf, resourceOf, singularOf } from "./kinds.js";
import { moment } from "./past.js";
import { ask, read } from "./session.js";

const RESTARTING = ["deployments", "statefulsets", "daemonsets"];
const SCALING = ["deployments", "statefulsets", "replicationcontrollers"];
const DELETABLE = [...RESTARTING, ...SCALING, "cronjobs", "services", "ingresses", "gateways", "httproutes", "grpcroutes", "pods"];

/** A command, with a button that copies it. */
export function command(text) {
  const copy = async ({ currentTarget }) => {
    const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false);
    if (!isCopied) getSelection().selectAllChildren(currentTarget.previousSibling);
    report(isCopied ? "Copied:" : "Selected for copying:", text);
  };
  return [el("code", {}, text), el("button", { class: "quiet", "aria-label": `Copy ${text}`, onclick: copy }, "Copy")];
}

/** The changes that an object allows. */
export function actions({ plural, namespace, name, object }) {
  if (moment() || !DELETABLE.includes(plural) || object.metadata.deletionTimestamp) return null;
  const what = `${singularOf(plural)}/${name}${namespace === "default" ? "" : ` -n ${namespace}`}`;
  const list = pathOf(plural, namespace);
  const path = `${list}/${encodeURIComponent(name)}`;
  const scale = (replicas) => [`Scale to ${replicas}`, `ctl scale ${what} --replicas=${replicas}`, () => edit(path, (spec) => ({ ...spec, replicas }))];
  const { replicas = 1 } = object.spec ?? {};
  const rows = [
    RESTARTING.includes(plural) && ["Restart", `ctl rollout restart ${what}`, () => edit(path, restarted)],
    SCALING.includes(plural) && scale(replicas + 1),
    SCALING.includes(plural) && replicas > 0 && scale(replicas - 1),
    plural !== "pods" && ["Undo", `ctl undo ${what}`, () => undo(path, { kind: resourceOf(plural), namespace, name })],
    ["Delete", `ctl delete ${what}`, () => remove(list, path)],
  ].filter(Boolean);
  const isOn = byId("changing").checked;
  const row = ([label, text, work]) => el("li", {}, isOn && el("button", { onclick: () => run(text, work) }, label), ...command(text));
  const items = el("ul", { class: "actions" }, rows.map(row));
  return isOn ? el("div", {}, el("h3", {}, "Actions"), items) : el("details", {}, el("summary", {}, "Commands"), items);
}

/** Run `work`, which returns a function that reverts it, or the reason why it cannot be reverted. */
async function run(text, work, done = "Done:") {
  try {
    const back = await work();
    if (typeof back !== "function") return report(`${done} ${back ?? ""}`, text);
    report(done, text, el("button", { id: "take-back", onclick: () => run(text, back, "Reverted:") }, "Revert"));
  } catch (err) {
    report(`Failed: ${err.message}`, text, el("button", { onclick: () => run(text, work, done) }, "Try again"));
  }
}

function report(words, text, button = null) {
  const box = byId("done");
  const close = () => {
    box.hidden = true;
    byId("story-title")?.focus();
  };
  box.replaceChildren(el("span", {}, `${words} `, el("code", {}, text)), button ?? "", el("button", { class: "quiet", onclick: close }, "Close"));
  box.hidden = false;
  button?.focus();
}

/** A write. It has a trace ID like a command, so that `ctl undo` can also revert it. */
async function write(method, path, body, type = "application/json") {
  const id = crypto.randomUUID().replaceAll("-", "");
  const headers = { "Content-Type": type, traceparent: `00-${id}-${id.slice(0, 16)}-01` };
  const query = method === "DELETE" ? "" : "?fieldManager=knarr-ui";
  return (await ask(path + query, { method, headers, body: JSON.stringify(body) })).json();
}

/** Replace the spec `before` by `after`. This fails if another client has changed it, so that no change is lost. */
async function replace(path, before, after) {
  const patch = [{ op: "test", path: "/spec", value: before }, { op: "replace", path: "/spec", value: after }];
  try {
    return (await write("PATCH", path, patch, "application/json-patch+json")).spec;
  } catch (err) {
    throw /\btest/i.test(err.message) && err.code !== 403 ? new Error("the object has been modified in the meantime.") : err;
  }
}

async function edit(path, change) {
  const { spec } = await read(path);
  return swap(path, spec, change(spec));
}

async function swap(path, before, after) {
  const written = await replace(path, before, after);
  return async () => void (await replace(path, written, before));
}

function restarted(spec) {
  const copy = structuredClone(spec);
  const { metadata } = copy.template;
  metadata.annotations = { ...metadata.annotations, "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
  return copy;
}

/** Revert the last change of the spec by a user, as `ctl undo` does. */
async function undo(path, named) {
  const { versions } = await read(`/knarr/v1/history?${new URLSearchParams({ ...named, withObjects: true, limit: 200 })}`);
  const specAt = (place) => JSON.stringify(versions[place]?.content.spec);
  const isPerson = ({ user, traceId }) => traceId || !user.startsWith("system:");
  const place = versions.findIndex((each, place) => each.verb === "create" || (isPerson(each) && specAt(place) !== specAt(place + 1)));
  const [after, before] = [versions[place], versions[place + 1]];
  if (!after || !before || after.verb === "create") throw new Error("the history has no change to undo.");
  return swap(path, after.content.spec, before.content.spec);
}

async function remove(list, path) {
  const { apiVersion, kind, metadata, spec } = await read(path);
  const { name, labels, annotations, uid } = metadata;
  await write("DELETE", path, { kind: "DeleteOptions", apiVersion: "v1", propagationPolicy: "Background", preconditions: { uid } });
  if (metadata.ownerReferences?.some((each) => each.controller)) return "its controller will replace it.";
  delete spec.nodeName;
  return async () => void (await write("POST", list, { apiVersion, kind, metadata: { name, labels, annotations }, spec }));
}
