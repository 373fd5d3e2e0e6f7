// The links of the sidebar: the overview, the services of each project, the containers, and the most common kinds.

import { withoutReported } from "./devstatus.js";
import { byId, el, reconcile, tile } from "./dom.js";
import { discovered } from "./kinds.js";
import { PROJECT, currentRoute, linkToContainer, linkToProject, linkToService } from "./links.js";

const KINDS = { pods: "Pods", deployments: "Deployments", services: "Services", ingresses: "Ingresses", nodes: "Nodes", events: "Events" };

const link = (href, isCurrent, attributes, ...children) => el("a", { href, "aria-current": isCurrent && "page", ...attributes }, ...children);

/** The link to a service or container of a project, with its state. */
const memberLink = (href, isCurrent, { name, state, health }, label = name) =>
  link(href, isCurrent, { title: `${name}: ${state}`, "data-health": health }, tile(health, state), el("span", {}, label));

/** `containers` is null if the user may not see them. */
export function drawSidebar(projects, containers) {
  const isListed = (kind) => byId("kind").value === kind && currentRoute()[0] !== PROJECT;
  const view = ([kind, label]) => link(`#/resources/${kind}`, isListed(kind), {}, label);
  const kinds = Object.entries(KINDS).filter(([kind]) => discovered.has(kind));
  const top = [["", "Dashboard"], containers && ["host-containers", "Containers"]].filter(Boolean);
  const groups = [...projects.flatMap((project) => projectLinks(project, projects)), ...composeLinks(containers ?? [], projects)];
  reconcile(byId("links"), [...top.map(view), ...groups, el("span", { class: "group" }, "Cluster"), ...kinds.map(view)]);
}

/** The containers of each Compose project that no `ctl dev` reports. */
function composeLinks(containers, projects) {
  const [view, , selected] = currentRoute();
  const containerLink = ({ name, project, verdict: { health } }) =>
    memberLink(linkToContainer({ name }), view === "docker" && selected === name, { name, state: health, health }, name.replace(`${project}-`, ""));
  const groups = Map.groupBy(withoutReported(containers, projects).filter(({ project }) => project), ({ project }) => project);
  return [...groups].flatMap(([project, members]) => [el("span", { class: "group", "data-key": project }, project), ...members.map(containerLink)]);
}

function projectLinks(project, all) {
  const [view, namespace, configMap, , selected] = currentRoute();
  const isOpen = view === PROJECT && namespace === project.namespace && configMap === project.configMap;
  const hasTwin = all.some((other) => other !== project && other.name === project.name);
  const serviceLink = (service) => memberLink(linkToService(project, service), isOpen && selected === service.name, service);
  const title = el("span", {}, hasTwin ? `${project.name} in ${project.namespace}` : project.name);
  return [link(linkToProject(project), isOpen && !selected, { class: "group", title: "The logs of all services" }, title), ...project.services.map(serviceLink)];
}
