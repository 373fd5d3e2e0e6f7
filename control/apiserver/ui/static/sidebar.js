// The links of the sidebar: the overview, the services of each project, the containers, and the most common kinds.

import { byId, el, reconcile } from "./dom.js";
import { discovered } from "./kinds.js";
import { PROJECT, currentRoute, linkToContainer, linkToProject, linkToService } from "./links.js";

const KINDS = { pods: "Pods", deployments: "Deployments", services: "Services", ingresses: "Ingresses", nodes: "Nodes", events: "Events" };

const link = (href, isCurrent, attributes, ...children) => el("a", { href, "aria-current": isCurrent && "page", ...attributes }, ...children);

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
  const reported = new Set(projects.flatMap(({ services }) => services).flatMap((service) => service.containers.map(({ name }) => name)));
  const [view, , selected] = currentRoute();
  const containerLink = ({ name, project, verdict: { health } }) =>
    link(
      linkToContainer({ name }),
      view === "docker" && selected === name,
      { title: `${name}: ${health}`, "data-health": health },
      el("span", { class: "tile", "data-health": health, role: "img", "aria-label": health }),
      el("span", {}, name.replace(`${project}-`, "")),
    );
  const groups = Map.groupBy(containers.filter(({ name, project }) => project && !reported.has(name)), ({ project }) => project);
  return [...groups].flatMap(([project, members]) => [el("span", { class: "group", "data-key": project }, project), ...members.map(containerLink)]);
}

function projectLinks(project, all) {
  const [view, namespace, configMap, , selected] = currentRoute();
  const isOpen = view === PROJECT && namespace === project.namespace && configMap === project.configMap;
  const hasTwin = all.some((other) => other !== project && other.name === project.name);
  const serviceLink = (service) =>
    link(
      linkToService(project, service),
      isOpen && selected === service.name,
      { title: `${service.name}: ${service.state}`, "data-health": service.health },
      el("span", { class: "tile", "data-health": service.health, role: "img", "aria-label": service.state }),
      el("span", {}, service.name),
    );
  const title = el("span", {}, hasTwin ? `${project.name} in ${project.namespace}` : project.name);
  return [link(linkToProject(project), isOpen && !selected, { class: "group", title: "The logs of all services" }, title), ...project.services.map(serviceLink)];
}
