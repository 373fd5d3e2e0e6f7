// The UI's own URLs. Their fragment selects what is shown.

/** The URL of an object's details panel, or of one of its tabs. */
export function linkTo({ metadata }, kind = "pods", tab = "") {
  const names = [kind, metadata.namespace ?? "", metadata.name, tab].map(encodeURIComponent);
  return `#/${names.join("/").replace(/\/$/, "")}`;
}

/** The URL of a container's details panel. */
export const linkToContainer = ({ name }, tab = "") => `#/docker//${encodeURIComponent(name)}${tab && `/${tab}`}`;

/** The decoded parts of the current URL's fragment, after "#/". */
export function currentRoute() {
  try {
    return location.hash.startsWith("#/") ? location.hash.slice(2).split("/").map(decodeURIComponent) : [];
  } catch {
    return []; // the percent-encoding is invalid
  }
}
