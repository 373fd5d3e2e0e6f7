// The signed-in user, and all requests to the cluster.
//
// The URL that `ctl ui` opens ends in "#SECRET". The secret is exchanged once for a ticket and a token. Both stay in the
// UI's tabs: they are not cookies, so no other site can make this browser use them. The token becomes invalid when the
// API server restarts, and the ticket is then exchanged for a new one.
//
// That token is read-only. While the user allows changes, each write gets a token of its own, which is not stored.

const KEY = "knarr-session";
const READ_ONLY_SESSION = "/ui/session?readOnly=true";
const BEARER = "base64url.bearer.authorization.k8s.io.";

/** Notified when the session has ended: `addEventListener("ended", ...)`. */
export const session = new EventTarget();

const TABS_MS = 3000;
const SIGN_OUT_MS = 5000;
const RETRY_MS = 2000;

let signedIn = null; // {token, ticket, user, engine, namespace, flags, hostFlags}
let tabs = null; // a new tab asks the others for the session; only this origin receives the messages
let renewal = null;
let areChangesAllowed = false;

/** The server refused a request. */
export class ApiError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

/** The server did not respond. */
export class NetworkError extends Error {}

/** Use the secret in the URL, or the session of this or another tab. Returns {user, namespace}; throws ApiError, NetworkError. */
export async function signIn() {
  tabs = new BroadcastChannel(KEY);
  tabs.addEventListener("message", ({ data }) => {
    if (!data && signedIn) tabs.postMessage(signedIn);
    else if (data?.ended && data.ended === signedIn?.ticket) endSession("You have signed out in another tab.");
  });
  // A browser does not load the page again for a link that differs only after the "#".
  addEventListener("hashchange", () => hasSecret() && location.reload());
  if (hasSecret()) {
    const [secret, ...rest] = location.hash.slice(1).split("&");
    storeSession(null); // if the link is invalid, the tab must not go on as its previous user
    history.replaceState(null, "", location.pathname); // out of the address bar and the history
    const options = new URLSearchParams(rest.join("&"));
    const response = await fetchChecked(READ_ONLY_SESSION, { method: "POST", body: secret, headers: { "Knarr-Engine-Proof": options.get("engine") ?? "" } });
    const settings = ["namespace", "flags", "hostFlags"].map((name) => [name, options.get(name) ?? ""]);
    storeSession({ ...(await response.json()), ...Object.fromEntries(settings) });
  } else {
    storeSession(loadSession() ?? (await fromOtherTabs()));
  }
  if (!signedIn) throw new ApiError(401, "You are not signed in.");
  return signedIn;
}

const hasSecret = () => /^#(?!\/|main$)./.test(location.hash);

/** Remember the selected namespace, so that `signIn` returns it after a reload. */
export const rememberNamespace = (namespace) => signedIn && storeSession({ ...signedIn, namespace });

/** End the session in all tabs and on the server. Sessions outlive a restart of the cluster, so this retries until the server responds. */
export async function signOut() {
  const { ticket } = signedIn;
  tabs.postMessage({ ended: ticket });
  endSession("Signing out …");
  while (!(await endOnServer(ticket))) {
    announceEnd("This browser has forgotten your session, but the cluster is not responding. Keep this tab open to end the session there too.");
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
  announceEnd("You have signed out.");
}

/** Return whether the server has confirmed that the session is over. */
async function endOnServer(ticket) {
  const signal = AbortSignal.timeout(SIGN_OUT_MS);
  try {
    const { token } = await (await fetchChecked(READ_ONLY_SESSION, { method: "POST", body: ticket, signal })).json();
    await fetchChecked("/ui/session", { method: "DELETE", headers: { Authorization: `Bearer ${token}` }, signal });
    return true;
  } catch (err) {
    return err.code === 401;
  }
}

function fromOtherTabs() {
  return new Promise((resolve) => {
    tabs.addEventListener("message", ({ data }) => data?.ticket && resolve(data));
    tabs.postMessage(null);
    setTimeout(resolve, TABS_MS, null);
  });
}

/** Get a new token for the ticket, once for all requests that wait for it. Throws ApiError, NetworkError. */
function renew() {
  renewal ??= fetchChecked(READ_ONLY_SESSION, { method: "POST", body: signedIn.ticket })
    .then((response) => response.json())
    .then(({ token }) => signedIn && storeSession({ ...signedIn, token }))
    .finally(() => (renewal = null));
  return renewal;
}

function storeSession(value) {
  signedIn = value;
  try {
    if (value) sessionStorage.setItem(KEY, JSON.stringify(value)); // so that the tab can be reloaded
    else sessionStorage.removeItem(KEY);
  } catch {
    // storage is unavailable: the session lasts until the tab is reloaded
  }
}

function loadSession() {
  try {
    return JSON.parse(sessionStorage.getItem(KEY));
  } catch {
    return null;
  }
}

function endSession(reason) {
  if (!signedIn) return;
  storeSession(null);
  announceEnd(reason);
}

const announceEnd = (reason) => session.dispatchEvent(new CustomEvent("ended", { detail: reason }));

async function fetchChecked(path, { isReadOnly, ...options }) {
  let response;
  try {
    const send = () => fetch(path, { cache: "no-store", ...options });
    // Chromium aborts its requests when a network interface appears, as one does for each pod.
    response = await send().catch((err) => (options.method && !isReadOnly ? Promise.reject(err) : send()));
  } catch (err) {
    if (err.name === "AbortError") throw err;
    throw new NetworkError("The cluster is not responding.");
  }
  if (response.ok) return response;
  const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
  const status = isText ? { message: await response.text() } : await response.json().catch(() => ({}));
  throw new ApiError(response.status, status.message ?? `The cluster responded with status ${response.status}.`);
}

/** Let this tab change the cluster, or stop that. */
export function allowChanges(isAllowed) {
  areChangesAllowed = isAllowed;
}

async function writeToken() {
  return (await (await fetchChecked("/ui/session", { method: "POST", body: signedIn.ticket })).json()).token;
}

/** A request to the cluster. Set `isReadOnly` for a POST that changes nothing. Throws ApiError, NetworkError. */
export async function request(path, { headers = {}, ...options } = {}) {
  const mayWrite = options.method && !options.isReadOnly && areChangesAllowed && signedIn;
  const send = async () => fetchChecked(path, { ...options, headers: { ...headers, Authorization: `Bearer ${mayWrite ? await writeToken() : signedIn?.token}` } });
  try {
    return await send().catch((err) => (err.code === 401 && signedIn ? renew().then(send) : Promise.reject(err)));
  } catch (err) {
    if (err.code === 401) endSession("Your session has expired, or you have signed out in another tab.");
    throw err;
  }
}

/** The parsed JSON response to a request. */
export async function getJson(path, options) {
  return (await request(path, options)).json();
}

/** Whether the user of `ctl ui` has proved that they may open the Docker engine's socket. */
export const hasEngineAccess = () => Boolean(signedIn?.engine);

/** The flags with which `ctl` selects this cluster, as `withFlags` in commands.js needs them. */
export const clusterFlags = () => ({ flags: signedIn?.flags, hostFlags: signedIn?.hostFlags });

export const isSignedIn = () => Boolean(signedIn);

export const hasSockets = () => "WebSocket" in window;

/** Open a WebSocket with a Kubernetes subprotocol. The token is sent as an additional subprotocol. */
export function connect(path, protocol) {
  const token = btoa(signedIn?.token ?? "").replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return new WebSocket(`${location.origin.replace("http", "ws")}${path}`, [protocol, BEARER + token]);
}
