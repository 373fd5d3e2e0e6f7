// The links of the sidebar: the overview, the services of each project, and the most common kinds.

import { byId, el, reconcile } from "./dom.js";
import { discovered } from "./kinds.js";
import { PROJECT, currentRoute, linkToProject, linkToService } from "./links.js";

const KINDS = { pods: "Pods", deployments: "Deployments", services: "Services", ingresses: "Ingresses", nodes: "Nodes", events: "Events" };

const link = (href, isCurrent, attributes, ...children) => el("a", { href, "aria-current": isCurrent && "page", ...attributes }, ...children);

export function drawSidebar(projects) {
  const isListed = (kind) => byId("kind").value === kind && currentRoute()[0] !== PROJECT;
  const view = ([kind, label]) => link(`#/resources/${kind}`, isListed(kind), {}, label);
  const kinds = Object.entries(KINDS).filter(([kind]) => discovered.has(kind));
  reconcile(byId("links"), [view(["", "Dashboard"]), ...projects.flatMap((project) => projectLinks(project, projects)), el("span", { class: "group" }, "Cluster"), ...kinds.map(view)]);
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
