// One log for each service of `ctl dev`, across restarts and rebuilds.
//
// A log is deleted with its pod or container. So the logs are followed while the UI is open, also in a hidden tab and
// for the services that are not shown.

import { containerSource, runsOf, statusesOf } from "./log.js";
import { LogBuffer } from "./logbuffer.js";
import { appOf } from "./model.js";
import { hasEngineAccess } from "./session.js";

const SHOWN_MS = 700;
const BACKGROUND_MS = 9000;
// The first restart is immediate, and Kubernetes' own API server then hides the log of a first run that has crashed. So a
// new container is polled often.
const STARTING_MS = 50;
const STARTING_READS = 300;
const MAX_REPLICAS = 10;
const MAX_SERVICES = 100;

const logs = new Map(); // by project and service

class ServiceLog extends LogBuffer {
  #pods = new Set(); // the uids of its pods, including those of earlier builds that are still stopping
  #containers = new Map(); // the names of its containers by ID, likewise
  #listedPods = new Map(); // for each pod that `ctl dev` lists, whether it has been read
  #podNames = [];
  #gaps = null;
  #sources = [];
  #state = "";
  #readAt = -Infinity;
  #reading = null;
  #startingReads = 0;

  /** Find the sources of a service among all `pods`. `gaps` changes whenever the browser has missed changes. */
  follow(service, pods, gaps) {
    const known = new Set(this.#sources.map(({ key }) => key));
    const isListed = (metadata) => service.pods.some(({ namespace, name }) => metadata.name === name && metadata.namespace === namespace);
    // A pod that crashes at its start may lose the log of its first run before `ctl dev` has listed it.
    const isNew = (pod) => pod.status.phase === "Pending" && pod.metadata.namespace === service.workload?.namespace && appOf(pod) === service.workload.name;
    const own = pods.filter((pod) => this.#pods.has(pod.metadata.uid) || isListed(pod.metadata) || isNew(pod)).slice(-MAX_REPLICAS);
    this.#pods = new Set(own.map(({ metadata }) => metadata.uid));
    for (const { id, name } of hasEngineAccess() ? service.containers.slice(0, MAX_REPLICAS) : []) this.#containers.set(id, name);
    this.#sources = [...own.flatMap((pod) => podSources(service, pod)), ...[...this.#containers].map(([id, name]) => this.#containerSource(service, id, name))];
    this.#podNames = own.map(({ metadata }) => metadata.name);
    this.#markUnreadPods(service);
    const isReplacedUnseen = gaps !== (this.#gaps ?? gaps) && this.#sources.some(({ key }) => !known.has(key));
    if (isReplacedUnseen) this.mark(service.name, "the connection was lost, so runs may be missing here");
    this.#gaps = gaps;
    const state = JSON.stringify([service.state, service.builtAt, service.containers, own.map(({ metadata }) => metadata.resourceVersion)]);
    if (state !== this.#state) this.#readAt = -Infinity;
    this.#state = state;
  }

  /** Mark the pods that came and went before they could be read, as they do while the connection stalls. */
  #markUnreadPods(service) {
    const listed = new Map(service.pods.map(({ name }) => [name, this.#listedPods.get(name)]));
    for (const [name, wasRead] of this.#listedPods) if (!wasRead && !listed.has(name) && !this.#podNames.includes(name)) this.mark(service.name, `the log of pod ${name} is missing`);
    this.#listedPods = listed;
  }

  #containerSource(service, id, name) {
    const source = containerSource(id);
    const forgetIfRemoved = (err) => {
      if (err.code === 404) this.#containers.delete(id);
      throw err;
    };
    const read = (after) => source.read(after).catch(forgetIfRemoved);
    return { ...source, label: labelOf(service, service.containers, name), title: name, opening: () => `container ${name} (${id.slice(0, 12)})`, read };
  }

  /** Read the new lines, unless that was done recently. */
  refresh(maxAgeMs = SHOWN_MS) {
    if (!this.#reading && performance.now() - this.#readAt >= maxAgeMs) {
      this.#readAt = performance.now();
      for (const name of this.#podNames) if (this.#listedPods.has(name)) this.#listedPods.set(name, true);
      this.#reading = this.read(this.#sources).finally(() => {
        this.#reading = null;
        this.refresh(Infinity); // the sources may have changed meanwhile
        if (!this.#sources.some(({ isWaiting }) => isWaiting)) this.#startingReads = 0;
        else if (this.#startingReads++ < STARTING_READS) setTimeout(() => this.refresh(STARTING_MS / 2), STARTING_MS);
      });
    }
    return this.#reading;
  }
}

/** The prefix of a line: the service's name, with the end of the replica's name if there are several. */
export function labelOf(service, replicas, name) {
  const suffixOf = (text) => text.split("-").at(-1);
  const suffixes = new Set(replicas.map((replica) => suffixOf(replica.name))); // a container and its replacement count once
  return suffixes.size > 1 ? `${service.name}-${suffixOf(name)}` : service.name;
}

/** Return the log sources of all containers of a pod. */
function podSources(service, pod) {
  const { metadata, spec } = pod;
  const containers = statusesOf(pod).length || !spec.nodeName ? statusesOf(pod) : spec.containers;
  return containers.flatMap(({ name }) => {
    const label = labelOf(service, service.pods, metadata.name) + (name === spec.containers[0].name ? "" : `/${name}`);
    return runsOf(pod, name).map((source) => ({ ...source, label, opening: (run) => `pod ${metadata.name}${run ? `, restart ${run}` : ""}` }));
  });
}

/** The log of a service. It outlives a restart of `ctl dev`. */
export function logOf(project, service) {
  const key = JSON.stringify([project.namespace, project.configMap, service.name]);
  if (!logs.has(key)) logs.set(key, new ServiceLog());
  if (logs.size > 2 * MAX_SERVICES) {
    const [oldestKey, oldest] = logs.entries().next().value;
    oldest.close();
    logs.delete(oldestKey);
  }
  return logs.get(key);
}

/** Keep the logs of all services up to date. */
export function collectLogs(projects, pods, gaps) {
  const services = projects.flatMap((project) => project.services.map((service) => [project, service]));
  for (const [project, service] of services.slice(0, MAX_SERVICES)) {
    const log = logOf(project, service);
    log.follow(service, pods, gaps);
    log.refresh(BACKGROUND_MS);
  }
}
