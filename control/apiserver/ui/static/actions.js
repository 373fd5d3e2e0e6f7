// The actions that change the cluster: restart, scale, delete and undo. Each is a command to copy, and has a button
// only while the user allows changes. The last change can be reverted. A rebuild is a request to `ctl dev`.

import { byId, el } from "./dom.js";
import { pathOf, resourceOf, singularOf } from "./kinds.js";
import { getJson, request } from "./session.js";
import { moment } from "./timetravel.js";

const REBUILD_TIMEOUT_MS = 8000;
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

/** Return the actions that are available for an object. */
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
  const isOn = byId("allow-changes").checked;
  const row = ([label, text, work]) => el("li", { "data-key": label }, isOn && el("button", { onclick: () => run(text, work) }, label), ...command(text));
  const items = el("ul", { class: "actions" }, rows.map(row));
  return isOn ? el("div", { "data-key": "actions" }, el("h3", {}, "Actions"), items) : el("details", {}, el("summary", {}, "Commands"), items);
}

/** Ask `ctl dev` to rebuild a service, or the whole project if none is given. `ctl dev` confirms by deleting the request's key. */
export async function requestRebuild(project, service) {
  const path = `/api/v1/namespaces/${project.namespace}/configmaps/${project.configMap}`;
  const [key, token] = [service ? `rebuild.${service.name}` : "rebuild", crypto.randomUUID()];
  try {
    // It has no trace ID, because `ctl undo` has nothing to revert.
    const body = JSON.stringify({ data: { [key]: token } });
    await request(`${path}?fieldManager=knarr-ui`, { method: "PATCH", headers: { "Content-Type": "application/merge-patch+json" }, body });
  } catch (err) {
    return report("The rebuild could not be requested:", err.message);
  }
  report("Requested a rebuild of", (service ?? project).name);
  const confirmation = byId("toast").firstChild;
  for (const end = Date.now() + REBUILD_TIMEOUT_MS; (await getJson(path).catch(() => null))?.data?.[key] === token; ) {
    if (Date.now() > end) return report("“ctl dev” has not responded yet. Check that it is running in", project.directory);
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
  if (confirmation.isConnected) byId("toast").hidden = true;
}

/** Run an action. `work` returns either an undo function or the reason why the action cannot be undone. */
async function run(text, work, done = "Done:") {
  try {
    const revert = await work();
    if (typeof revert !== "function") return report(`${done} ${revert ?? ""}`, text);
    report(done, text, el("button", { id: "revert", onclick: () => run(text, revert, "Reverted:") }, "Revert"));
  } catch (err) {
    report(`Failed: ${err.message}`, text, el("button", { onclick: () => run(text, work, done) }, "Try again"));
  }
}

function report(message, text, button = null) {
  const box = byId("toast");
  const close = () => {
    box.hidden = true;
    byId("details-title")?.focus();
  };
  box.replaceChildren(el("span", {}, `${message} `, el("code", {}, text)), button ?? "", el("button", { class: "quiet", onclick: close }, "Close"));
  box.hidden = false;
  button?.focus();
}

/** Send a write request with a trace ID, so that `ctl undo` can revert it. */
async function write(method, path, body, type = "application/json") {
  const id = crypto.randomUUID().replaceAll("-", "");
  const headers = { "Content-Type": type, traceparent: `00-${id}-${id.slice(0, 16)}-01` };
  const query = method === "DELETE" ? "" : "?fieldManager=knarr-ui";
  return (await request(path + query, { method, headers, body: JSON.stringify(body) })).json();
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
  const { spec } = await getJson(path);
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
  const { versions } = await getJson(`/knarr/v1/history?${new URLSearchParams({ ...named, withObjects: true, limit: 200 })}`);
  const specAt = (index) => JSON.stringify(versions[index]?.content.spec);
  const isByUser = ({ user, traceId }) => traceId || !user.startsWith("system:");
  const index = versions.findIndex((version, index) => version.verb === "create" || (isByUser(version) && specAt(index) !== specAt(index + 1)));
  const [after, before] = [versions[index], versions[index + 1]];
  if (!after || !before || after.verb === "create") throw new Error("the history has no change to undo.");
  return swap(path, after.content.spec, before.content.spec);
}

async function remove(list, path) {
  const { apiVersion, kind, metadata, spec } = await getJson(path);
  const { name, labels, annotations, uid } = metadata;
  await write("DELETE", path, { kind: "DeleteOptions", apiVersion: "v1", propagationPolicy: "Background", preconditions: { uid } });
  if (metadata.ownerReferences?.some((owner) => owner.controller)) return "its controller will replace it.";
  delete spec.nodeName;
  return async () => void (await write("POST", list, { apiVersion, kind, metadata: { name, labels, annotations }, spec }));
}
