// Gateways and their routes, as the service list and the details panel show them. This module does no I/O.

import { GATEWAY_API } from "./kinds.js";
import { nodePortOf } from "./urls.js";

const list = (value) => (Array.isArray(value) ? value.filter(Boolean) : []);

/** A reference in the spec of `owner`, in the form that `linkTo` takes. */
const target = (owner, { name, namespace = owner.metadata.namespace }) => ({ metadata: { name, namespace } });

export const isSame = ({ metadata: a }, { metadata: b }) => a.name === b.name && a.namespace === b.namespace;

export const addressesOf = (gateway) => list(gateway?.status?.addresses).map((address) => address.value);

/** The Gateways that a route names. */
export function parentsOf(route) {
  const isGateway = ({ group = GATEWAY_API, kind = "Gateway" }) => group === GATEWAY_API && kind === "Gateway";
  return list(route.spec?.parentRefs).filter(isGateway).map((ref) => target(route, ref));
}

/** The Services that a route names: [{service, text, path}], with a text such as "10% of shop.example/cart". `path`
 * is one that a browser's plain request matches, if there is any. */
export function backendsOf(route) {
  const host = list(route.spec?.hostnames).join(",") || "any host";
  return list(route.spec?.rules).flatMap((rule) => {
    const refs = list(rule.backendRefs);
    const total = refs.reduce((sum, { weight = 1 }) => sum + weight, 0);
    const matches = list(rule.matches).length ? rule.matches : [{}];
    const plain = matches.find(({ path, method = "GET", headers, queryParams }) => method === "GET" && !headers?.length && !queryParams?.length && path?.type !== "RegularExpression");
    const path = plain && (plain.path?.value ?? "/");
    const requests = matches.map((match) => describeMatch(host, match)).join(" or ");
    const share = ({ weight = 1 }) => (weight && weight === total ? "" : `${Number(((100 * weight) / (total || 1)).toFixed(2))}% of `);
    return refs.filter(({ group, kind = "Service" }) => !group && kind === "Service").map((ref) => ({ service: target(route, ref), text: share(ref) + requests, path: ref.weight !== 0 && path }));
  });
}

/** The targets (urls.js) of a path of an HTTPRoute: one for each hostname of each Gateway that has accepted it. */
export function routeTargets(route, path, gateways, services) {
  const accepted = list(route.status?.parents).filter(({ conditions }) => list(conditions).some(({ type, status }) => type === "Accepted" && status === "True"));
  return accepted.flatMap(({ parentRef }) => {
    const gateway = gateways.find((candidate) => isSame(candidate, target(route, parentRef)));
    const [address] = addressesOf(gateway);
    const listeners = list(gateway?.spec?.listeners)
      .filter(({ name, port, protocol }) => /^HTTPS?$/.test(protocol) && (parentRef.sectionName ?? name) === name && (parentRef.port ?? port) === port)
      .sort((a, b) => a.protocol.length - b.protocol.length);
    return (route.spec.hostnames?.length ? route.spec.hostnames : [""]).flatMap((pattern) => {
      const listener = listeners.find(({ hostname = "" }) => covers(hostname, pattern) || covers(pattern, hostname));
      if (!listener) return [];
      const { protocol, port, hostname = "" } = listener;
      return { scheme: protocol.toLowerCase(), address, port, nodePort: nodePortOf(address, port, services), hostname: covers(hostname, pattern) ? pattern : hostname, path };
    });
  });
}

/** Whether a hostname, which may be empty or a wildcard, includes another. */
const covers = (pattern, hostname) => !pattern || pattern === hostname || (pattern.startsWith("*") && hostname.endsWith(pattern.slice(1)));

function describeMatch(host, { path, method, headers, queryParams }) {
  const isGrpc = typeof method === "object";
  const start = isGrpc ? `${host}/${method?.service ?? "*"}/${method?.method ?? "*"}` : `${method ?? ""} ${host}${path?.value ?? "/"}`.trim();
  const conditions = [...list(headers).map(({ name, value }) => `${name}: ${value}`), ...list(queryParams).map(({ name, value }) => `?${name}=${value}`)];
  return conditions.length ? `${start} [${conditions.join(", ")}]` : start;
}

/** The conditions of an object, with those of its listeners or parents. */
export function conditionsOf({ status }) {
  const scoped = (scope, { conditions }) => list(conditions).map((condition) => ({ ...condition, type: `${scope}: ${condition.type}` }));
  return [
    ...list(status?.conditions),
    ...list(status?.listeners).flatMap((listener) => scoped(listener.name, listener)),
    ...list(status?.parents).flatMap((parent) => scoped(parent.parentRef?.name, parent)),
  ];
}
