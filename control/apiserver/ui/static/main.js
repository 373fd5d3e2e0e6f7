// Signs in, watches the cluster, and draws it.

import { recordActivity } from "./activity.js";
import { drawCards } from "./cards.js";
import { drawContainers } from "./containers.js";
import { Details } from "./details.js";
import { drawProjects } from "./dev.js";
import { collectLogs } from "./devlogs.js";
import { STATUS_LABEL, projectHeadline, readProjects, withObservedStates } from "./devstatus.js";
import { byId, el, reconcile, setText } from "./dom.js";
import { Filter, linkToFilter } from "./filter.js";
import { headline } from "./headline.js";
import { Host } from "./host.js";
import { VERSIONS, discoverKinds, discovered } from "./kinds.js";
import { linkTo, linkToProject } from "./links.js";
import { LiveList } from "./live.js";
import { buildModel } from "./model.js";
import { drawNodes } from "./nodes.js";
import { ResourceList } from "./resources.js";
import { drawServices } from "./services.js";
import { allowChanges, hasSockets, rememberNamespace, request, session, signIn, signOut } from "./session.js";
import { drawSidebar } from "./sidebar.js";
import { podSubjects, serviceSubject } from "./subjects.js";
import { TimeTravel } from "./timetravel.js";
import { Usage } from "./usage.js";
import { Verdicts } from "./verdicts.js";

/** The lists that the UI watches: the path of each under /api, and its query. */
const SOURCES = {
  nodes: ["v1", "nodes"],
  pods: ["v1", "pods"],
  jobs: ["batch/v1", "jobs"],
  cronjobs: ["batch/v1", "cronjobs"],
  replicasets: ["apps/v1", "replicasets"],
  statefulsets: ["apps/v1", "statefulsets"],
  services: ["v1", "services"],
  slices: ["discovery.k8s.io/v1", "endpointslices"],
  ingresses: ["networking.k8s.io/v1", "ingresses"],
  warnings: ["v1", "events", "fieldSelector=type%3DWarning"],
  namespaces: ["v1", "namespaces"],
  projects: ["v1", "configmaps", `labelSelector=${encodeURIComponent(STATUS_LABEL)}`],
};
/** The kinds that are watched only while their CRDs are installed. */
const OPTIONAL = ["gateways", "httproutes", "grpcroutes"];
const CLUSTER_WIDE = ["nodes", "namespaces"];
const REDRAW_MS = 5000; // the texts contain durations
const MANY = 300;

const STORE_MS = 10000;
const DISCOVERY_MS = 10000;

const lists = {};
const podVerdicts = new Verdicts();
const serviceVerdicts = new Verdicts();
let view = { nodes: [], pods: [], services: [] }; // the model that was drawn last
let usage = null;
let past = null;
let details = null;
let filter = null;
let host = null;
let resources = null;
let isDrawing = false;
let needsDrawing = false;
let storeError = "";
let isHung = false; // the server has not answered the last check in time
let installed = []; // those of OPTIONAL that the cluster has

async function start() {
  let signedIn;
  try {
    signedIn = await signIn();
  } catch (err) {
    return stop(err.message);
  }
  byId("sign-out").hidden = false;
  byId("sign-out").title = `You are ${signedIn.user}`;
  setText(byId("user"), `Signed in as ${signedIn.user}`);
  byId("sign-out").addEventListener("click", signOut);
  selectNamespace(signedIn.namespace);
  for (const name of Object.keys(SOURCES)) follow(name, "");
  usage = new Usage(redraw, scope);
  past = new TimeTravel((name) => lists[name]?.path, redraw);
  filter = new Filter(redraw, () => resources.firstRow());
  host = new Host(redraw);
  resources = new ResourceList(scope, filter);
  details = new Details(byId("details"), { lists, past, usage, model: () => view.ofDetails ?? view, host, projects });
  byId("allow-changes").addEventListener("change", ({ target }) => {
    allowChanges(target.checked);
    redraw();
  });
  byId("kind").addEventListener("change", ({ target }) => (location.hash = `#/resources/${target.value}`));
  byId("namespace").addEventListener("change", changeNamespace);
  addEventListener("hashchange", route);
  addEventListener("online", () => Object.values(lists).forEach((list) => list.retry()));
  route();
  setInterval(redraw, REDRAW_MS);
  followStore();
  discover();
}

/** Check periodically which kinds the cluster has, and follow the optional ones that are new. */
async function discover() {
  if (lists.pods.state === "closed") return;
  try {
    await discoverKinds();
    if (lists.pods.state === "closed") return;
    const before = installed;
    installed = OPTIONAL.filter((plural) => discovered.get(plural)?.apiVersion === VERSIONS[plural]);
    for (const name of installed) if (!before.includes(name)) follow(name, "");
    for (const name of before) if (!installed.includes(name)) lists[name].close();
    if (details.isOpen) resources.route();
    else route(); // the URL may name one of the new kinds
    redraw();
  } catch {
    // the other lists report a lost connection
  }
  setTimeout(discover, DISCOVERY_MS);
}

function route() {
  details.route();
  filter.route();
  resources.route();
  redraw();
}

/** Poll whether the server responds and the store accepts writes. No watch can show that, because it only stays silent. */
async function followStore() {
  if (lists.pods.state === "closed") return;
  const signal = AbortSignal.timeout(STORE_MS);
  storeError = await request("/readyz/etcd", { signal }).then(
    () => "",
    (err) => err.message.match(/failed: (.*disk.*)/)?.[1] ?? "",
  );
  isHung = signal.aborted;
  if (lists.pods.state !== "closed") drawConnectionState();
  setTimeout(followStore, isHung ? 0 : STORE_MS);
}

function follow(name, namespace) {
  const [version, plural, query] = SOURCES[name] ?? [VERSIONS[name], name];
  const below = namespace ? `namespaces/${encodeURIComponent(namespace)}/` : "";
  lists[name]?.close();
  const changed = (list) => {
    const selected = scope();
    if (name === "pods" || name === "projects") followLogs(projects()); // drawing is slow in a hidden tab
    if (name === "projects" && projects().some(({ isOnEngine }) => isOnEngine)) host.refresh(); // a new container must not appear as stopped
    if (list.state === "refused" && !namespace && selected && !CLUSTER_WIDE.includes(name)) follow(name, selected);
    else redraw();
  };
  lists[name] = new LiveList(`/api${version === "v1" ? "" : "s"}/${version}/${below}${plural}`, changed, query);
  Object.assign(lists[name], { namespace, isEager: name === "projects" }); // each status may name a run whose log is needed
}

/** The namespace that is shown; "" for all. */
const scope = () => byId("namespace").value;

/** Users who may not see everything get the lists of the namespace that they choose. */
function changeNamespace() {
  rememberNamespace(scope());
  for (const [name, list] of Object.entries(lists)) {
    if (list.state === "closed") continue;
    if (list.namespace || (list.state === "refused" && !CLUSTER_WIDE.includes(name))) follow(name, scope());
  }
  redraw();
}

function selectNamespace(namespace) {
  const select = byId("namespace");
  if (![...select.options].some((option) => option.value === namespace)) select.add(new Option(namespace, namespace));
  select.value = namespace;
}

function projects() {
  const podsOf = ({ namespace }) => (lists.pods.state === "live" && ["", namespace].includes(lists.pods.namespace) ? lists.pods.items : null);
  return readProjects(lists.projects.items).map((project) => withObservedStates(project, podsOf(project), host.containers));
}

const followLogs = (all) => collectLogs(all, lists.pods.items, lists.pods.gaps + lists.projects.gaps);

/** Build the model of the moment that is shown, with the server's verdicts on its pods and services.
 * If the details panel shows an object outside the selected namespace, `ofDetails` is the model of its namespace. */
async function judgedModel() {
  const live = Object.fromEntries(Object.entries(lists).map(([name, list]) => [name, OPTIONAL.includes(name) && !installed.includes(name) ? [] : list.items]));
  const objects = past.objects ?? live;
  const warnings = past.objects || lists.warnings.state === "refused" ? null : live.warnings;
  await podVerdicts.update(podSubjects(objects.pods, objects.nodes, warnings, objects));
  const isOutside = scope() && details.namespace && details.namespace !== scope();
  const build = (namespace) => buildModel(objects, namespace, past.objects ? null : host.network, past.objects ? [] : projects(), podVerdicts.of);
  const models = [scope(), ...(isOutside ? [details.namespace] : [])].map(build);
  const refusal = [lists.slices, lists.pods].find((list) => list.state === "refused")?.why;
  await serviceVerdicts.update(models.flatMap(({ services }) => services).map((entry) => ({ ...serviceSubject(entry, objects), refusal })));
  const hasAllPods = lists.pods.state !== "refused" && !lists.pods.namespace;
  const [model, ofDetails] = models.map((built) => ({ ...built, warnings, hasAllPods, services: built.services.map((entry) => ({ ...entry, state: serviceVerdicts.of(entry.service) })) }));
  return { ...model, ofDetails };
}

/** Draw soon. If a drawing is still waiting for the server, another one follows it. */
function redraw() {
  needsDrawing = true;
  if (isDrawing) return;
  isDrawing = true;
  const soon = lists.pods.objects.size > MANY ? 500 : 50; // a big cluster changes all the time
  setTimeout(async () => {
    needsDrawing = false;
    await draw().finally(() => (isDrawing = false));
    if (needsDrawing) redraw();
  }, soon);
}

async function draw() {
  if (lists.pods.state === "closed" || ["nodes", "pods", "jobs", "slices", "warnings"].some((name) => lists[name].state === "loading")) return;
  const [pastObjects, namespace] = [past.objects, scope()];
  const model = await judgedModel();
  const isObsolete = lists.pods.state === "closed" || past.objects !== pastObjects || scope() !== namespace;
  if (isObsolete) return;
  view = model;
  fillNamespaces();
  drawConnectionState();
  const all = projects();
  const shown = all.filter((project) => !namespace || project.namespace === namespace);
  const containers = past.objects ? [] : (host.containers ?? []);
  followLogs(all);
  drawSummary(containers, shown);
  drawNodes(view, past.objects ? null : usage);
  drawCards(view, containers, filter, redraw);
  filter.draw(view, containers);
  drawServices(view.services.filter(filter.service), view.showsNamespaces);
  drawContainers(host, filter, shown);
  drawProjects(shown, filter);
  resources.update(view);
  drawSidebar(shown, host.containers);
  if (!past.objects) recordActivity(view, lists.warnings.items, namespace);
  details.update();
}

function drawSummary(containers, shown) {
  const sentences = headline(view, containers, lists.pods.state === "refused");
  const part = (text, health, href) => el(href ? "a" : "span", { "data-health": health, href }, `${text} `);
  const ofPhrase = ({ text, health, node }) => part(text, health, health && (node ? linkTo(node.object, "nodes") : linkToFilter(`is:${health}`)));
  const ofProject = ({ text, health, project, service }) => part(text, health, linkToProject(project, service, service?.buildFailed || service?.state === "building" ? "build" : "log"));
  const news = past.objects ? [] : projectHeadline(shown);
  reconcile(byId("summary"), [...news.map(ofProject), ...sentences.map((phrases) => el("span", {}, phrases.map(ofPhrase)))]);
  document.title = [news[0]?.text, "knarr"].filter(Boolean).join(" – "); // visible while the user is in another tab
}

function fillNamespaces() {
  if (lists.namespaces.state === "refused") return useNamespaceInput();
  if (byId("namespace").matches("input")) replaceNamespaceField(el("select", {}, new Option(scope(), scope())));
  const select = byId("namespace");
  const names = lists.namespaces.items.map((namespace) => namespace.metadata.name).sort();
  const known = [...select.options].map((option) => option.value);
  const selected = select.value;
  const desired = ["", ...new Set([...names, ...(selected ? [selected] : [])])];
  if (known.join() === desired.join()) return;
  select.replaceChildren(...desired.map((name) => new Option(name || "all", name)));
  select.value = selected;
}

/** Show a text field for the namespace, for users who may not list namespaces. */
function useNamespaceInput() {
  if (!byId("namespace").matches("input")) replaceNamespaceField(el("input", { placeholder: "type a name", autocomplete: "off", size: "14" }));
}

function replaceNamespaceField(field) {
  Object.assign(field, { id: "namespace", value: scope(), onchange: changeNamespace });
  byId("namespace").replaceWith(field);
}

/** Show the connection state, and the reason if the data is not live. */
function drawConnectionState() {
  const all = Object.values(lists);
  const isLost = isHung || all.some((list) => list.state === "lost");
  const isPolling = all.some((list) => list.state === "polling");
  const link = byId("connection");
  link.dataset.state = isLost ? "lost" : isPolling ? "polling" : "live";
  setText(link, isLost ? "Connection lost. Reconnecting …" : isPolling ? "Polling" : "Live");
  const notices = [];
  if (lists.pods.state === "refused") notices.push(`${lists.pods.why}. Select a namespace in which you may list pods.`);
  else if (lists.nodes.state === "refused") notices.push("You do not have permission to list nodes, so only their pods are shown.");
  if (isPolling) notices.push(`${hasSockets() ? "WebSocket connections to the cluster are blocked" : "This browser does not support WebSockets"}, so updates are delayed and the terminal is unavailable.`);
  if (past.objects && (host.containers || lists.projects.items.length)) notices.push("Containers, images, Docker volumes and projects have no history. The overview omits them, and the sidebar and their own pages show the present.");
  if (storeError) notices.push(`The cluster cannot store changes: ${storeError}. “ctl status” shows the directory.`);
  if (isLost) notices.push("The cluster is not responding, so this is its last known state. If the cluster was only stopped, this tab reconnects after “ctl up”. If it does not, as after “ctl down --purge”, run “ctl ui” for a new link.");
  showNotice(notices.join(" "));
}

function showNotice(text) {
  const box = byId("notice");
  box.hidden = !text;
  setText(box, text);
}

/** Stop watching because there is no session. The current view stays visible. */
function stop(why) {
  Object.values(lists).forEach((list) => list.close());
  host?.close();
  resources?.close();
  byId("sign-out").hidden = true;
  setText(byId("user"), "");
  setText(byId("connection"), "Signed out");
  byId("connection").dataset.state = "lost";
  if (!lists.pods) setText(byId("summary"), "Run ctl ui");
  showNotice(`${why} Run “ctl ui” in a terminal to sign in.`);
}

session.addEventListener("ended", (event) => stop(event.detail));
start();
