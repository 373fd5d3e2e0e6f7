// The URLs at which this browser reaches services, routes and containers. This module does no I/O.
//
// The rules are those of `ctl url` (ctl/client/urls), for a client that cannot set a Host header. `network` has:
//
//   forwardedPorts   without root, {cluster, host} for each port that the port forwarder publishes; with root, null
//   nodePorts        the node ports that are open on localhost
//   hostnames        the addresses of the names in /etc/hosts
//
// A target is {scheme, address, port, nodePort, hostname, path}, as the cluster sees it. With `isOnHost`, the proxy
// also has the port on localhost if it is free. Only the port forwarder reports whether it is.

const [ANY, LOCALHOST] = ["0.0.0.0", "127.0.0.1"];
/** The usual ports of SSH, mail, DNS, databases and message brokers. */
const NOT_HTTP = [22, 25, 53, 1433, 1883, 2379, 3306, 4222, 5432, 5672, 6379, 9042, 9092, 11211, 27017];

/** The likely scheme of a port; null if browsers cannot use it. `protocol` is its appProtocol or its name. */
function schemeOf(port, protocol = "") {
  const word = protocol.toLowerCase().split("-")[0];
  if (word === "http" || word === "https") return word;
  if (word === "grpc" || NOT_HTTP.includes(port)) return null;
  return port === 443 || port === 8443 ? "https" : "http";
}

/** Return the host's [address, port] pairs that lead to a cluster address and port, with the most stable first. */
function socketsOf(address, port, { forwardedPorts }) {
  if (!address || !port) return [];
  if (!forwardedPorts) return [[address === ANY ? LOCALHOST : address, port]];
  return forwardedPorts
    .filter(({ cluster }) => cluster === `${address}:${port}`)
    .map(({ host }) => host.replace(ANY, LOCALHOST).split(":"))
    .sort(([a], [b]) => (a === LOCALHOST) - (b === LOCALHOST)); // load balancers compete for localhost
}

/** The addresses that the browser finds for a name without DNS. */
function addressesOf(hostname, { hostnames }) {
  if (/(^|\.)localhost$/.test(hostname)) return [LOCALHOST];
  return Object.hasOwn(hostnames, hostname) ? hostnames[hostname] : [];
}

/** The URL of a target; null if none is known to work. */
export function urlOf({ scheme, address, port, nodePort, hostname = "", path = "", isOnHost }, network) {
  if (!network || !scheme) return null;
  const name = hostname.replace("*", "www");
  const onHost = isOnHost && network.forwardedPorts ? socketsOf(LOCALHOST, port, network) : [];
  // Lima and WSL forward only localhost to the browser's host.
  const preferred = !name && network.nodePorts?.includes(nodePort) ? [...onHost, ...socketsOf(ANY, nodePort, network)] : [];
  const sockets = [...preferred, ...socketsOf(address, port, network), ...onHost, ...socketsOf(ANY, nodePort, network)];
  const [host, number] = sockets.find(([candidate]) => !name || addressesOf(name, network).includes(candidate)) ?? [];
  if (!host || !/^[\w.:-]+$/.test(name || host)) return null;
  try {
    const url = new URL(`${scheme}://${name || (host.includes(":") ? `[${host}]` : host)}:${number}`);
    url.pathname = path;
    return url.pathname === "/" ? url.origin : url.href;
  } catch {
    return null; // not a valid host
  }
}

export const urlsOf = (targets, network) => [...new Set(targets.map((target) => urlOf(target, network)).filter(Boolean))];

export const externalAddresses = (object) => (object.status?.loadBalancer?.ingress ?? []).map(({ ip, hostname }) => ip ?? hostname);

/** One target per TCP port of a service. */
export function serviceTargets(service) {
  const { spec } = service;
  if (spec.type === "ExternalName" || spec.clusterIP === "None") return [];
  const [external] = [...externalAddresses(service), ...(spec.externalIPs ?? [])];
  return (spec.ports ?? [])
    .filter(({ protocol = "TCP" }) => protocol === "TCP")
    .map(({ port, nodePort, name, appProtocol }) => ({ scheme: schemeOf(port, appProtocol || name), address: external ?? (nodePort ? "" : spec.clusterIP), port, nodePort }));
}

/** The node port that leads to a port of a load balancer. */
export function nodePortOf(address, port, services) {
  const service = services.find((candidate) => externalAddresses(candidate).includes(address));
  return service?.spec.ports?.find((entry) => entry.port === port && entry.protocol !== "UDP")?.nodePort;
}

/** The target of a path of an Ingress; null if it is a regular expression. */
export function ingressTarget(ingress, hostname, path, services) {
  if (/[()[\]*+?{}|^$\\]/.test(path)) return null;
  const covers = ({ hosts }) => !hosts?.length || hosts.includes(hostname) || hosts.includes(hostname.replace(/^[^.]*/, "*"));
  const redirects = Object.entries(ingress.metadata.annotations ?? {}).some(([key, value]) => key.endsWith("ssl-redirect") && value === "true");
  const [scheme, port] = redirects && ingress.spec.tls?.some(covers) ? ["https", 443] : ["http", 80];
  const [address] = externalAddresses(ingress);
  return { scheme, address, port, nodePort: nodePortOf(address, port, services), hostname, path, isOnHost: Boolean(address) };
}

/** The URLs of a running container's published ports. The engine reports the ports of the host, also without root. */
export function containerUrls({ state, ports }, network) {
  if (state !== "running" || !network) return [];
  const isOpen = (port) => network.forwardedPorts?.some(({ host }) => host.endsWith(`:${port}`)) ?? true;
  const published = ports.filter(({ protocol, publicPort }) => protocol === "tcp" && publicPort && isOpen(publicPort));
  const target = ({ address, publicPort, privatePort }) => ({ scheme: schemeOf(privatePort), address: address === "::" ? ANY : address || ANY, port: publicPort });
  return urlsOf(published.map(target), { ...network, forwardedPorts: null });
}
