// The UI's own URLs. Their fragment selects what is shown.

/** The URL of an object's details panel, or of one of its tabs. */
export function linkTo({ metadata }, kind = "pods", tab = "") {
  const names = [kind, metadata.namespace ?? "", metadata.name, tab].map(encodeURIComponent);
  return `#/${names.join("/").replace(/\/$/, "")}`;
}

/** The URL of a container's details panel. */
export const linkToContainer = ({ name }, tab = "") => `#/docker//${encodeURIComponent(name)}${tab && `/${tab}`}`;

export const PROJECT = "dev";

/** The URL of the "log" or the "build" of a service of `ctl dev`. Without a service, that of the project's log. */
export const linkToProject = ({ namespace, configMap }, service, tab = "log") =>
  linkTo({ metadata: { namespace, name: configMap } }, PROJECT, tab) + (service ? `/${encodeURIComponent(service.name)}` : "");

/** Return the URL of a service's build output if the build failed, or else of its log. */
export const linkToService = (project, service) => linkToProject(project, service, service.buildFailed ? "build" : "log");

/** The decoded parts of the current URL's fragment, after "#/". */
export function currentRoute() {
  try {
    return location.hash.startsWith("#/") ? location.hash.slice(2).split("/").map(decodeURIComponent) : [];
  } catch {
    return []; // the percent-encoding is invalid
  }
}
