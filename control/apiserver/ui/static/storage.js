// The host's containers, images and Docker volumes (../host.py), as tables for resources.js. This module does no I/O.

import { linkToContainer } from "./links.js";
import { formatBytes, formatDuration } from "./quantities.js";

/** The menu entries for containers, images and volumes. `toTable` takes the response's items and the model's pods. */
export const HOST_KINDS = new Map([
  ["host-containers", { kind: "Container", apiVersion: "of docker and Compose", path: "/ui/host/containers", toTable: containerTable }],
  ["host-images", { kind: "Image", apiVersion: "on this host, for pods and containers", path: "/ui/host/images", toTable: imageTable }],
  ["host-volumes", { kind: "Volume", apiVersion: "of docker and Compose; those of pods are under Storage", path: "/ui/host/volumes", toTable: volumeTable }],
]);

const age = (time) => (time > 0 ? formatDuration(Math.max(0, Date.now() - time)) : "");
const sorted = (rows) => rows.sort((a, b) => a.metadata.name.localeCompare(b.metadata.name));

function containerTable(containers) {
  const toRow = (item) => ({ metadata: { name: item.name }, container: item, verdict: item.verdict, href: linkToContainer(item), cells: [item.project, item.image, item.status] });
  return { columns: ["Compose project", "Image", "Status"], rows: containers.map(toRow) };
}

export function imageTable(images, pods) {
  const short = (name) => name.replace(/^docker\.io\/(library\/)?/, "").replace(/:latest$/, "");
  const users = ({ id, names, containers }) => {
    const uses = ({ image, imageID }) => (imageID ? imageID.endsWith(id) : false) || names.some((name) => short(name) === short(image));
    const apps = pods.filter(({ pod }) => (pod.status.containerStatuses ?? []).some(uses)).map(({ pod, app }) => `${pod.metadata.namespace}/${app}`);
    return [...new Set([...apps, ...containers])].join(", ");
  };
  const rows = images.flatMap((image) => {
    const cells = [image.id.replace("sha256:", "").slice(0, 12), formatBytes(image.size), age(image.created * 1000), users(image)];
    return (image.names.length ? image.names : ["<none>"]).map((name) => ({ metadata: { name }, cells }));
  });
  return { columns: ["ID", "Size", "Age", "Used by"], rows: sorted(rows) };
}

export function volumeTable(volumes) {
  const rows = volumes.map(({ name, project, created, containers }) => ({ metadata: { name }, cells: [project, age(Date.parse(created)), containers.join(", ")] }));
  return { columns: ["Compose project", "Age", "Used by"], rows: sorted(rows) };
}
