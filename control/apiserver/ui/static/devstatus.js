// Reads the ConfigMap in which `ctl dev` reports a project. This module does no I/O. Any user who may write ConfigMaps controls its content.

export const STATUS_LABEL = "knarr.dev/dev-status";

const HEALTH = new Map(Object.entries({ building: "starting", starting: "starting", ready: "ready", local: "ready", completed: "completed", stopped: "stopped", failed: "failing" }));
/** The state of a service for each health of its containers, the worst first. */
const OBSERVED = new Map(Object.entries({ failing: "failed", stopped: "stopped", terminating: "stopped", starting: "starting", ready: "ready", completed: "completed" }));
const MAX_ITEMS = 200;

const text = (value) => (typeof value === "string" ? value.replace(/\p{Surrogate}/gu, "?") : ""); // a URL cannot have half a character
const number = (value) => (Number.isFinite(value) && value > 0 ? value : 0);
const list = (value) => (Array.isArray(value) ? value.slice(0, MAX_ITEMS) : []);
const isLink = (url) => /^https?:\/\/[^\s/]\S*$/.test(url);

/** The project of a ConfigMap, with values of the expected types; null if it has no status of a known version. */
export function readProject({ metadata, data }) {
  let status;
  try {
    status = JSON.parse(data?.status);
  } catch {
    return null;
  }
  if (status?.version !== 1) return null;
  return {
    uid: metadata.uid,
    namespace: metadata.namespace,
    configMap: metadata.name,
    name: text(status.name),
    directory: text(status.directory),
    error: text(status.error),
    isOnEngine: status.runsOn === "engine",
    canRebuild: status.canRebuild === true,
    services: list(status.services).filter(Boolean).map(readService),
  };
}

/** The projects of these ConfigMaps, by name. */
export const readProjects = (configMaps) => configMaps.map(readProject).filter(Boolean).sort((a, b) => a.name.localeCompare(b.name) || a.namespace.localeCompare(b.namespace));

/** Parse a service's status. `url` and the fields after it are missing if release 0.2 wrote the status. */
function readService(service) {
  const urls = [...list(service.urls), service.url].map(text).filter(Boolean);
  const { workload } = service;
  const buildFailed = service.buildFailed === true && service.state === "failed";
  const pods = list(service.pods).map((key) => /^([a-z0-9][-a-z0-9]*)\/([a-z0-9][-a-z0-9.]*)$/.exec(text(key)));
  return {
    name: text(service.name),
    state: text(service.state),
    health: HEALTH.get(service.state) ?? "pending",
    builtAt: number(service.builtAt),
    buildSeconds: number(service.buildSeconds),
    error: text(service.error),
    links: urls.filter(isLink),
    pods: pods.filter(Boolean).map(([, namespace, name]) => ({ namespace, name })),
    url: text(service.url) || (urls.find(isLink) ?? urls[0] ?? ""),
    workload: text(workload?.kind) ? { kind: text(workload.kind), namespace: text(workload.namespace), name: text(workload.name) } : null,
    containers: list(service.containers).filter((item) => /^[0-9a-f]{64}$/.test(text(item?.id))).map(({ id, name }) => ({ id, name: text(name) })),
    canRebuild: service.canRebuild === true,
    buildFailed,
    buildLog: text(service.buildLog),
    buildErrorLine: buildFailed && Number.isInteger(service.buildErrorLine) ? Math.max(-1, service.buildErrorLine) : -1,
  };
}

/** Whether a container is the one that `ctl dev` has listed, even if it was renamed or recreated since. */
const isSame = (container, { id, name }) => container.id === id || container.name === name;

/** Correct the states of services by their containers and pods, because nothing updates the status after `ctl dev` was
 * killed. `pods` and `containers` are all that the project may have, or null if they are unknown. */
export function withObservedStates(project, pods, containers) {
  const isReady = ({ status }) => status.conditions?.some(({ type, status }) => type === "Ready" && status === "True");
  const hasPod = ({ namespace, name }) => pods.some((pod) => pod.metadata.name === name && pod.metadata.namespace === namespace && isReady(pod));
  const observed = (service) => {
    if (containers && service.containers.length) return withContainerState(service, containers.filter((container) => service.containers.some((listed) => isSame(container, listed))));
    // The workload may have new pods, which only a running `ctl dev` would list.
    return service.state === "ready" && pods && service.pods.length && !service.pods.some(hasPod) ? { ...service, state: "unknown", health: "unknown" } : service;
  };
  return { ...project, services: project.services.map(observed) };
}

/** Give a service the state of its worst container, unless `ctl dev` knows more, such as that a build has failed or a port is closed. */
function withContainerState(service, containers) {
  const [worst] = [...OBSERVED.keys()].flatMap((health) => containers.filter(({ verdict }) => verdict.health === health));
  const state = worst ? OBSERVED.get(worst.verdict.health) : service.state === "completed" ? "completed" : "stopped";
  const isCorrected = ["ready", "completed", "stopped"].includes(service.state) || (service.state === "starting" && !service.error && state === "failed");
  if (!isCorrected) return service;
  const error = state === "failed" ? [`Container ${worst.name} is failing`, worst.verdict.message, worst.checkLine || worst.errorLine].filter(Boolean).join(": ") : service.error;
  return { ...service, state, health: HEALTH.get(state), error };
}

/** The containers that belong to no service of these projects. */
export function withoutReported(containers, projects) {
  const reported = projects.flatMap(({ services }) => services).flatMap((service) => service.containers);
  return containers.filter((container) => !reported.some((listed) => isSame(container, listed)));
}

/** Return the projects' part of the headline, as [{text, health, project, service}]. */
export function projectHeadline(projects) {
  const all = projects.flatMap((project) => project.services.map((service) => ({ project, service })));
  const phrase = (matches, health, one, many) => {
    const found = all.filter(matches);
    return found.length > 0 && { ...found[0], health, text: found.length > 1 ? `${found.length} ${many}` : one(found[0].service.name) };
  };
  const hasFailed = ({ service }) => service.state === "failed" && !service.buildFailed;
  return [
    phrase(({ service }) => service.buildFailed, "failing", (name) => `The build of ${name} failed.`, "builds failed."),
    ...projects.filter(({ error }) => error).map((project) => ({ project, health: "failing", text: `Project ${project.name} has an error.` })),
    phrase(hasFailed, "failing", (name) => `Service ${name} has failed.`, "services have failed."),
    phrase(({ service }) => service.state === "building", "starting", (name) => `Building ${name} …`, "builds are running."),
  ].filter(Boolean);
}
