// The actions that change the cluster: restart, scale, delete and undo. Each is a command to copy, and has a button
// only while the user allows changes. The last change can be reverted. A rebuild is a request to `ctl dev`.
// The server decides what to write (../plans.py), with the same code as ctl.

import { shellWord, withFlags } from "./commands.js";
import { byId, el } from "./dom.js";
import { commandNameOf, pathOf, resourceOf } from "./kinds.js";
import { clusterFlags, getJson, request } from "./session.js";
import { takeSurvey } from "./survey.js";
import { moment } from "./timetravel.js";

const REBUILD_TIMEOUT_MS = 8000;
const RESTARTING = ["deployments", "statefulsets", "daemonsets"];
const SCALING = ["deployments", "statefulsets", "replicationcontrollers"];
const DOUBLE_CLICK_MS = 500;
const POLL_MS = 500;
const TERMINATION_MS = 120_000;
const REVERTED = "Reverted:";
const SLOW_MS = 300;
const CHECKS = 4;
const ATTEMPTS = 6;
const RETRY_MS = 150;
const HISTORY_LIMITS = [2, 20, 200]; // a request has no room for many versions of a large object
const [MERGE_PATCH, JSON_PATCH] = ["application/merge-patch+json", "application/json-patch+json"];

let revertButton = null; // for the last change, until it is reverted
const running = new Set(); // the actions that are in progress, or have just succeeded

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** A command for this cluster, with a button that copies it. `namespace` is added if the command names none. */
export function command(short, namespace) {
  const text = withFlags(short, clusterFlags(), namespace);
  const copy = async ({ currentTarget, detail }) => {
    if (detail > 1) return; // after a double click on an action, the message with Revert must stay
    const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false);
    if (!isCopied) getSelection().selectAllChildren(currentTarget.previousSibling);
    report(isCopied ? "Copied:" : "Selected for copying:", text);
  };
  return [el("code", {}, text), el("button", { class: "quiet", "aria-label": `Copy ${text}`, onclick: copy }, "Copy")];
}

/** Return the actions that are available for an object. */
export function actions({ plural, namespace, name, object }) {
  if (moment() || !object.metadata.uid || object.metadata.deletionTimestamp) return null; // metrics have no uid
  const title = `${commandNameOf(plural)}/${name}`;
  const what = `${shellWord(title)}${namespace && ` -n ${namespace}`}`;
  const list = pathOf(plural, namespace);
  const target = { title, list, path: `${list}/${encodeURIComponent(name)}` };
  const { replicas = 1 } = object.spec ?? {};
  const scaleTo = (count) => [`Scale to ${count}`, `ctl scale ${what} --replicas=${count}`, () => scale(target, count)];
  const rows = [
    RESTARTING.includes(plural) && ["Restart", `ctl rollout restart ${what}`, () => restart(target)],
    SCALING.includes(plural) && scaleTo(replicas + 1),
    SCALING.includes(plural) && replicas > 0 && scaleTo(replicas - 1),
    plural !== "pods" && ["Undo", `ctl undo ${what}`, () => undo(target, { kind: resourceOf(plural), namespace, name }, object)],
    ["Delete", `ctl delete ${what}`, () => remove(target)],
  ];
  return actionList(rows.filter(Boolean));
}

/** Render actions, each of which is [label, command, work]. `run` describes `work`. */
export function actionList(rows) {
  const isOn = byId("allow-changes").checked;
  const row = ([label, text, work]) => el("li", { "data-key": label }, isOn && work && actionButton(label, text, work), ...command(text));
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
    await request(`${path}?fieldManager=knarr-ui`, { method: "PATCH", headers: { "Content-Type": MERGE_PATCH }, body });
  } catch (err) {
    return report("The rebuild could not be requested:", err.message);
  }
  report("Requested a rebuild of", (service ?? project).name);
  const confirmation = byId("toast").firstChild;
  for (const end = Date.now() + REBUILD_TIMEOUT_MS; (await getJson(path).catch(() => null))?.data?.[key] === token; ) {
    if (Date.now() > end) return report("“ctl dev” has not responded yet. Check that it is running in", project.directory);
    await sleep(1000);
  }
  if (confirmation.isConnected) byId("toast").hidden = true;
}

/** A button that runs an action. It ignores the second click of a double click, even if the first hit another button. */
function actionButton(label, text, work, done = "Done:") {
  return el("button", { onclick: ({ detail }) => detail > 1 || run(`${label} ${done} ${text}`, text, work, done) }, label);
}

/** Run an action, unless the action with this `key` is already running. `work` returns one of these:
 *
 *   {revert, missing}    the change was made. `revert` is the work that reverts it, if there is any. If the change
 *                        itself has reverted another one, `missing` lists what did not come back.
 *   {question, proceed}  nothing has changed yet, and `proceed` is the work to do if the user confirms
 */
async function run(key, text, work, done) {
  if (running.has(key)) return;
  running.add(key);
  const progress = setTimeout(() => report("In progress …", text), SLOW_MS);
  try {
    const { revert, missing, question, proceed } = (await retryConflicts(work).finally(() => clearTimeout(progress))) ?? {};
    if (question) {
      ask(question, text, proceed, done);
    } else {
      if (revert || done === REVERTED) revertButton = null;
      const button = revert && actionButton("Revert", text, revert, REVERTED);
      report(missing ? `Only partly reverted. This did not come back: ${missing}.` : done, text, button);
      if (revert) revertButton = actionButton(`Revert “${text}”`, text, revert, REVERTED);
    }
    setTimeout(() => running.delete(key), question ? 0 : DOUBLE_CLICK_MS);
  } catch (err) {
    if (err.mayHaveWritten) report("The cluster did not confirm the change, so it may or may not have been made:", text);
    else report(`Failed: ${err.message}`, text, actionButton("Try again", text, work, done));
    running.delete(key);
  }
}

/** Repeat `work` if another client has changed the object between its read and its write. */
async function retryConflicts(work) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await work();
    } catch (err) {
      if (err.code !== 409 || attempt === ATTEMPTS) throw err;
      await sleep(attempt * RETRY_MS);
    }
  }
}

function ask(question, text, proceed, done) {
  report(question, text, actionButton("Confirm", text, proceed, done));
  const cancel = byId("toast").lastChild;
  cancel.textContent = "Cancel";
  cancel.focus(); // so that pressing Enter twice confirms nothing
}

function report(message, text, button = null) {
  const box = byId("toast");
  const close = () => {
    box.hidden = true;
    byId("details-title")?.focus();
  };
  box.replaceChildren(el("span", {}, `${message} `, el("code", {}, text)), button ?? revertButton ?? "", el("button", { class: "quiet", onclick: close }, "Close"));
  box.hidden = false;
  button?.focus();
}

/** Parse a response. Numbers that JavaScript would round keep their text, so that they are written back unchanged. */
async function parse(response) {
  const keepDigits = (_, value, context) => (Math.abs(value) > Number.MAX_SAFE_INTEGER && typeof value === "number" && context ? JSON.rawJSON(context.source) : value);
  return JSON.parse(await response.text(), keepDigits);
}

const read = async (path) => parse(await request(path));

/** The current state of an object, or null if it is gone. */
const find = ({ path }) => read(path).catch((err) => (err.code === 404 ? null : Promise.reject(err)));

/** Send a write request with a trace ID, so that `ctl undo` can revert it. */
export async function write(method, path, body, type = "application/json") {
  const id = crypto.randomUUID().replaceAll("-", "");
  const headers = { "Content-Type": type, traceparent: `00-${id}-${id.slice(0, 16)}-01` };
  const query = method === "DELETE" ? "" : "?fieldManager=knarr-ui";
  try {
    return await parse(await request(path + query, { method, headers, body: JSON.stringify(body) }));
  } catch (err) {
    throw Object.assign(err, { mayHaveWritten: !err.code || err.code === 504 });
  }
}

/** Ask the server what to write for an action. ../plans.py lists the `facts` and the answers. */
async function plan(action, { title }, facts) {
  const body = JSON.stringify({ action, title, ...facts }, (key, value) => (key === "metadata" && value?.managedFields ? { ...value, managedFields: undefined } : value));
  return parse(await request("/ui/plan", { method: "POST", isReadOnly: true, body }));
}

/** Write `desired` over `current`. It is a patch so that Revert needs no other permission than the change itself. */
function replace({ path }, current, desired) {
  const operation = (key) => (key in desired ? { op: "add", path: `/${key}`, value: desired[key] } : { op: "remove", path: `/${key}` });
  return write("PATCH", path, Object.keys({ ...current, ...desired }).map(operation), JSON_PATCH);
}

/** Do the work of an action now or, if the server has a `question`, once the user has confirmed it. */
export const confirmed = (question, proceed) => (question ? { question, proceed } : proceed());

/** Check the result after the change from `before` to `after` (null for a deletion) was reverted. The survey `earlier`
 * is from before that change. Returns {missing}. */
async function check(target, before, after, earlier) {
  const compare = async () => plan("check", target, { before, after, earlier, survey: await takeSurvey(before), restored: await find(target) });
  const unchecked = (err) => ({ missing: `an unknown part, because the check has failed (${err.message})` }); // the write has succeeded
  for (let attempt = 1; ; attempt += 1) {
    await sleep(POLL_MS); // the controllers recreate dependents, and the garbage collector may strike
    const { missing, isFinal } = await compare().catch(unchecked);
    if (isFinal || attempt === CHECKS) return { missing };
  }
}

/** The result of a change from `before` to `after`. `store(current, desired)` writes the reverted object. */
function revertible(target, before, after, earlier, store = (current, desired) => replace(target, current, desired)) {
  const revert = async () => {
    const object = await read(target.path);
    const { desired, question } = await plan("revert", target, { before, after, object, survey: await takeSurvey(object) });
    return confirmed(question, async () => {
      await store(object, desired);
      return check(target, before, after, earlier);
    });
  };
  return { revert };
}

async function restart(target) {
  const object = await read(target.path);
  const survey = await takeSurvey(object);
  const { patch, question } = await plan("restart", target, { object, survey });
  return confirmed(question, async () => {
    const before = await read(target.path);
    const metadata = { resourceVersion: before.metadata.resourceVersion };
    return revertible(target, before, await write("PATCH", target.path, { ...patch, metadata }, MERGE_PATCH), survey);
  });
}

/** Scale through the subresource, as `ctl scale` does, because a user may have permission to write only that. */
async function scale(target, replicas) {
  const object = await read(target.path);
  const survey = await takeSurvey(object);
  const { question } = await plan("scale", target, { object, replicas, survey });
  const setReplicas = (metadata, count) => write("PATCH", `${target.path}/scale`, { metadata, spec: { replicas: count } }, MERGE_PATCH);
  const store = ({ metadata: { resourceVersion } }, { spec }) => setReplicas({ resourceVersion }, spec.replicas);
  return confirmed(question, async () => {
    await setReplicas({}, replicas);
    return revertible(target, object, { ...object, spec: { ...object.spec, replicas } }, survey, store);
  });
}

/** Revert the last change by a user. The search for it starts with the newest few versions. */
async function undo(target, named, object, [limit, ...larger] = HISTORY_LIMITS) {
  const survey = await takeSurvey(object);
  const { versions } = await read(`/knarr/v1/history?${new URLSearchParams({ ...named, withObjects: true, limit })}`);
  const planned = await plan("undo", target, { versions, survey }).catch((err) => (versions.length === limit && larger.length ? null : Promise.reject(err)));
  if (!planned) return undo(target, named, object, larger);
  const { current, desired, firstVersion, question } = planned;
  return confirmed(question, async () => {
    if (!desired) return remove(target, current.metadata.uid);
    const earlier = await takeSurvey(object, firstVersion - 1);
    const after = await replace(target, current, desired);
    return { ...revertible(target, current, after, survey), ...(await check(target, desired, current, earlier)) };
  });
}

/** Delete the object. If `uid` is given, a newer object with the same name is left alone. The plan is made again after the
 * user has confirmed the question `accepted`, because the object may have gained dependents meanwhile. */
async function remove(target, uid, accepted) {
  const object = await read(target.path);
  const survey = await takeSurvey(object);
  const { isRevertible, question } = await plan("delete", target, { object, survey });
  uid ??= object.metadata.uid;
  if (question && question !== accepted) return { question, proceed: () => remove(target, uid, question) };
  const preconditions = { uid, ...(isRevertible && { resourceVersion: object.metadata.resourceVersion }) };
  await write("DELETE", target.path, { kind: "DeleteOptions", apiVersion: "v1", propagationPolicy: "Background", preconditions });
  return isRevertible ? { revert: () => recreate(target, object, survey) } : {};
}

/** Create a deleted object again. Its name is taken until the old object has terminated. */
async function recreate(target, object, earlier) {
  const deadline = Date.now() + TERMINATION_MS;
  while ((await find(target))?.metadata.uid === object.metadata.uid) {
    if (Date.now() > deadline) throw new Error(`${target.title} is still terminating.`);
    await sleep(POLL_MS);
    report("Waiting for the old object to terminate:", target.title);
  }
  const { desired } = await plan("recreate", target, { object, survey: await takeSurvey(object) });
  await write("POST", target.list, desired);
  return check(target, object, null, earlier);
}
