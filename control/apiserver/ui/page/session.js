// The signed-in user, and all requests to the cluster.
//
// The URL that `ctl ui` opens ends in "#SECRET". The secret is exchanged once for a ticket and a token. Both stay in the
// UI's tabs: they are not cookies, so no other site can make this browser use them. The token becomes invalid when the
// API server restarts, and the ticket is then exchanged for a new one.

const KEY = "knarr-session";
const BEARER = "base64url.bearer.authorization.k8s.io.";

/** Notified when the session has ended: `addEventListener("ended", ...)`. */
export const session = new EventTarget();

const TABS_MS = 3000;

let signedIn = null; // {token, ticket, user, namespace}
let renewal = null;


/** The server refused a request. */
export class Refused extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

/** The server did not respond. */
export class Lost extends Error {}

/** Use the secret in the URL, or the session of this or another tab. Returns {user, namespace}; throws Refused, Lost. */
export async function signIn() {
  const tabs = new BroadcastChannel(KEY); // a new tab asks the others for the session; only this origin receives it
  tabs.addEventListener("message", ({ data }) => !data && signedIn && tabs.postMessage(signedIn));
  const [secret, ...rest] = location.hash.slice(1).split("&");
  if (secret && !secret.startsWith("/") && secret !== "picture") {
    history.replaceState(null, "", location.pathname); // out of the address bar and the history
    const answer = await reach("/ui/session", { method: "POST", body: secret });
    const namespace = new URLSearchParams(rest.join("&")).get("namespace") ?? "";
    remember({ ...(await answer.json()), namespace });
  } else {
    remember(recall() ?? (await fromOtherTabs(tabs)));
  }
  if (!signedIn) throw new Refused(401, "You are not signed in.");
  return signedIn;
}

/** End the session here and on the server. */
export async function signOut() {
  await ask("/ui/session", { method: "DELETE" }).catch(() => {});
  end("You have signed out.");
}

function fromOtherTabs(tabs) {
  return new Promise((resolve) => {
    tabs.addEventListener("message", ({ data }) => data && resolve(data));
    tabs.postMessage(null);
    setTimeout(resolve, TABS_MS, null);
  });
}

/** Get a new token for the ticket, once for all requests that wait for it. Throws Refused, Lost. */
function renew() {
  renewal ??= reach("/ui/session", { method: "POST", body: signedIn.ticket })
    .then((answer) => answer.json())
    .then(({ token }) => signedIn && remember({ ...signedIn, token }))
    .finally(() => (renewal = null));
  return renewal;
}

function remember(value) {
  signedIn = value;
  try {
    if (value) sessionStorage.setItem(KEY, JSON.stringify(value)); // so that the tab can be reloaded
    else sessionStorage.removeItem(KEY);
  } catch {
    // storage is unavailable: the session lasts until the tab is reloaded
  }
}

function recall() {
  try {
    return JSON.parse(sessionStorage.getItem(KEY));
  } catch {
    return null;
  }
}

function end(why) {
  if (!signedIn) return;
  remember(null);
  session.dispatchEvent(new CustomEvent("ended", { detail: why }));
}

async function reach(path, options) {
  let answer;
  try {
    const send = () => fetch(path, { cache: "no-store", ...options });
    // Chromium aborts its requests when a network interface appears, as one does for each pod.
    answer = await send().catch((err) => (options.method ? Promise.reject(err) : send()));
  } catch (err) {
    if (err.name === "AbortError") throw err;
    throw new Lost("The cluster is not responding.");
  }
  if (answer.ok) return answer;
  const isText = answer.headers.get("Content-Type")?.startsWith("text/plain");
  const status = isText ? { message: await answer.text() } : await answer.json().catch(() => ({}));
  throw new Refused(answer.status, status.message ?? `The cluster responded with status ${answer.status}.`);
}

/** A request to the cluster. Throws Refused, Lost. */
export async function ask(path, { headers = {}, ...options } = {}) {
  const send = () => reach(path, { ...options, headers: { ...headers, Authorization: `Bearer ${signedIn?.token}` } });
  try {
    return await send().catch((err) => (err.code === 401 && signedIn ? renew().then(send) : Promise.reject(err)));
  } catch (err) {
    if (err.code === 401) end("Your session has expired.");
    throw err;
  }
}

/** The parsed JSON response to a request. */
export async function read(path, options) {
  return (await ask(path, options)).json();
}

export const hasSockets = () => "WebSocket" in window;

/** A WebSocket to the cluster. `protocol` is one of Kubernetes' names; the token travels as another one. */
export function connect(path, protocol) {
  const token = btoa(signedIn?.token ?? "").replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return new WebSocket(`${location.origin.replace("http", "ws")}${path}`, [protocol, BEARER + token]);
}
