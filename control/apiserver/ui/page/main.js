// Signs in, watches the cluster, and draws it.

import { drawCards } from "./cards.js";
import { byId, el, renew, say } from "./dom.js";
import { Filter, linkToFilter } from "./filter.js";
import { GATEWAY_API, VERSIONS } from "./kinds.js";
import { Live } from "./live.js";
import { picture, summary } from "./model.js";
import { notice } from "./news.js";
import { Past } from "./past.js";
import { draw, linkTo } from "./picture.js";
import { ask, hasSockets, read, session, signIn, signOut } from "./session.js";
import { Story } from "./story.js";
import { Usage } from "./usage.js";
import { drawWays } from "./ways.js";

/** The lists that the UI watches: the path of each under /api, and its query. */
const SOURCES = {
  nodes: ["v1", "nodes"],
  pods: ["v1", "pods"],
  services: ["v1", "services"],
  slices: ["discovery.k8s.io/v1", "endpointslices"],
  ingresses: ["networking.k8s.io/v1", "ingresses"],
  warnings: ["v1", "events", "fieldSelector=type%3DWarning"],
  namespaces: ["v1", "namespaces"],
};
/** These are followed while their CRDs are installed. */
const OPTIONAL = ["gateways", "httproutes", "grpcroutes"];
const CLUSTER_WIDE = ["nodes", "namespaces"];
const REDRAW_MS = 5000; // the texts contain durations
const MANY = 300;

const STORE_MS = 10000;
const DISCOVERY_MS = 10000;

const lists = {};
let usage = null;
let past = null;
let story = null;
let filter = null;
let drawing = 0;
let storeTrouble = "";
let installed = []; // those of OPTIONAL that the cluster has

async function start() {
  let signedIn;
  try {
    signedIn = await signIn();
  } catch (err) {
    return stop(err.message);
  }
  byId("leave").hidden = false;
  byId("leave").title = `You are ${signedIn.user}`;
  byId("leave").addEventListener("click", signOut);
  choose(signedIn.namespace);
  for (const name of Object.keys(SOURCES)) follow(name, "");
  usage = new Usage(redraw);
  past = new Past((name) => lists[name]?.path, redraw);
  filter = new Filter(redraw);
  story = new Story(byId("story"), { lists, past, usage, model });
  byId("changing").addEventListener("change", () => story.update());
  byId("namespace").addEventListener("change", changeNamespace);
  addEventListener("hashchange", route);
  addEventListener("online", () => Object.values(lists).forEach((each) => each.retry()));
  route();
  setInterval(redraw, REDRAW_MS);
  followStore();
  discover();
}

/** Check periodically which optional kinds the cluster has, and follow the new ones. */
async function discover() {
  if (lists.pods.state === "closed") return;
  try {
    const isGatewayApi = ({ name, versions }) => name === GATEWAY_API && versions.some(({ version }) => version === "v1");
    const { resources } = (await read("/apis")).groups.some(isGatewayApi) ? await read(`/apis/${GATEWAY_API}/v1`) : { resources: [] };
    const before = installed;
    installed = OPTIONAL.filter((plural) => resources.some(({ name }) => name === plural));
    if (lists.pods.state === "closed") return;
    for (const name of installed) if (!before.includes(name)) follow(name, "");
    for (const name of before) if (!installed.includes(name)) lists[name].close();
  } catch {
    // the other lists report a lost connection
  }
  setTimeout(discover, DISCOVERY_MS);
}

function route() {
  story.route();
  filter.route();
}

/** Poll whether the store accepts writes. No watch can show that, because nothing changes while it does not. */
async function followStore() {
  if (lists.pods.state === "closed") return;
  const trouble = await ask("/readyz/etcd").then(
    () => "",
    (err) => err.message.match(/failed: (.*disk.*)/)?.[1] ?? "",
  );
  if (trouble !== storeTrouble && lists.pods.state !== "closed") redraw();
  storeTrouble = trouble;
  setTimeout(followStore, STORE_MS);
}

function follow(name, namespace) {
  const [version, plural, query] = SOURCES[name] ?? [VERSIONS[name], name];
  const below = namespace ? `namespaces/${encodeURIComponent(namespace)}/` : "";
  lists[name]?.close();
  const changed = (list) => {
    const wanted = scope();
    if (list.state === "refused" && !namespace && wanted && !CLUSTER_WIDE.includes(name)) follow(name, wanted);
    else redraw();
  };
  lists[name] = new Live(`/api${version === "v1" ? "" : "s"}/${version}/${below}${plural}`, changed, query);
  lists[name].namespace = namespace;
}

/** The namespace that is shown; "" for all. */
const scope = () => byId("namespace").value;

/** Users who may not see everything get the lists of the namespace that they choose. */
function changeNamespace() {
  for (const [name, list] of Object.entries(lists)) {
    if (list.state === "closed") continue;
    if (list.namespace || (list.state === "refused" && !CLUSTER_WIDE.includes(name))) follow(name, scope());
  }
  redraw();
}

function choose(namespace) {
  const select = byId("namespace");
  if (![...select.options].some((each) => each.value === namespace)) select.add(new Option(namespace, namespace));
  select.value = namespace;
}

function model() {
  const live = Object.fromEntries(Object.entries(lists).map(([name, list]) => [name, OPTIONAL.includes(name) && !installed.includes(name) ? [] : list.items]));
  return picture(past.objects ?? live, scope());
}

function redraw() {
  const soon = lists.pods.objects.size > MANY ? 500 : 50; // a big cluster changes all the time
  drawing ||= setTimeout(() => {
    drawing = 0;
    if (lists.pods.state === "closed" || ["nodes", "pods"].some((name) => lists[name].state === "loading")) return;
    const now = model();
    offerNamespaces();
    tellState();
    drawSummary(now);
    draw(now, past.objects ? null : usage);
    drawCards(now, filter);
    filter.draw(now);
    drawWays(now.services.filter(filter.service));
    if (!past.objects) notice(now, lists.warnings.items, scope());
    story.update();
  }, soon);
}

function drawSummary(now) {
  const phrases = lists.pods.state === "refused" ? ["You do not have permission to list these pods."] : summary(now);
  const parts = phrases.map((part) => (typeof part === "string" ? [part] : part));
  const target = (mood, machine) => (machine ? linkTo(machine.node, "nodes") : linkToFilter(`is:${mood}`));
  const part = ([words, mood, machine]) => el(mood ? "a" : "span", { "data-mood": mood, href: mood && target(mood, machine) }, `${words} `);
  const heading = byId("summary");
  renew(heading, parts.map(part));
}

function offerNamespaces() {
  if (lists.namespaces.state === "refused") return offerTyping();
  const select = byId("namespace");
  const names = lists.namespaces.items.map((each) => each.metadata.name).sort();
  const known = [...select.options].map((each) => each.value);
  const chosen = select.value;
  const wanted = ["", ...new Set([...names, ...(chosen ? [chosen] : [])])];
  if (known.join() === wanted.join()) return;
  select.replaceChildren(...wanted.map((name) => new Option(name || "all", name)));
  select.value = chosen;
}

/** Users who may not list namespaces type the name of theirs. */
function offerTyping() {
  const select = byId("namespace");
  if (select.matches("input")) return;
  const input = el("input", { id: "namespace", placeholder: "type a name", autocomplete: "off", size: "14" });
  input.value = select.value;
  input.addEventListener("change", changeNamespace);
  select.replaceWith(input);
}

/** Show the connection state, and the reason if the data is not live. */
function tellState() {
  const all = Object.values(lists);
  const isLost = all.some((each) => each.state === "lost");
  const isPolling = all.some((each) => each.state === "polling");
  const link = byId("link");
  link.dataset.state = isLost ? "lost" : isPolling ? "polling" : "live";
  say(link, isLost ? "Connection lost. Reconnecting …" : isPolling ? "Polling" : "Live");
  const notices = [];
  if (lists.pods.state === "refused") notices.push(`${lists.pods.why}. Select a namespace in which you may list pods.`);
  else if (lists.nodes.state === "refused") notices.push("You do not have permission to list nodes, so only their pods are shown.");
  if (isPolling) notices.push(`${hasSockets() ? "WebSocket connections to the cluster are blocked" : "This browser does not support WebSockets"}, so updates are delayed and the terminal is unavailable.`);
  if (storeTrouble) notices.push(`The cluster cannot store changes: ${storeTrouble}. “ctl status” shows the directory.`);
  if (isLost) notices.push("The cluster is not responding, so this is its last known state. The UI reconnects automatically; “ctl up” starts the cluster.");
  show(notices.join(" "));
}

function show(text) {
  const box = byId("notice");
  box.hidden = !text;
  say(box, text);
}

/** Without a session there is nothing to watch. What was drawn stays. */
function stop(why) {
  Object.values(lists).forEach((each) => each.close());
  byId("leave").hidden = true;
  say(byId("link"), "Signed out");
  byId("link").dataset.state = "lost";
  if (!lists.pods) say(byId("summary"), "Run ctl ui");
  show(`${why} Run “ctl ui” in a terminal to sign in.`);
}

session.addEventListener("ended", (event) => stop(event.detail));
start();
