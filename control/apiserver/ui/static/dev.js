// The projects of `ctl dev` in the overview: each service with its state, URL, last build and problem.

import { requestRebuild } from "./actions.js";
import { byId, el, reconcile, tile } from "./dom.js";
import { linkToProject, linkToService } from "./links.js";
import { stripControls } from "./logbuffer.js";
import { formatDuration } from "./quantities.js";
import { appLinks } from "./services.js";

const EXCERPT_LINES = 3;

/** Draw the projects. Only services that match `filter` are shown. */
export function drawProjects(projects, filter) {
  const section = byId("dev");
  section.hidden = !projects.length;
  reconcile(section.querySelector(".projects"), projects.map((project) => block(project, filter)));
}

function block(project, filter) {
  const where = project.isOnEngine ? "on the Compose engine" : `on pods in namespace ${project.namespace}`;
  const place = el("p", { class: "place" }, [project.directory, where].filter(Boolean).join(", "));
  const head = el("div", {}, el("h3", {}, el("a", { href: linkToProject(project) }, project.name)), place, project.error && errorText(project.error));
  const rows = project.services.filter(({ name, health }) => filter.matches(`${name} ${project.name}`.toLowerCase(), health)).map((service) => row(project, service));
  return el("article", { "data-key": project.uid }, head, el("ul", {}, rows));
}

function row(project, service) {
  const name = el("a", { class: "service", href: linkToService(project, service), title: service.name }, service.name);
  const actions = el("span", { class: "logs" }, el("a", { href: linkToProject(project, service), "aria-label": `Logs of ${service.name}` }, "Logs"));
  return el("li", { "data-key": service.name }, name, stateBadge(service), urlOf(service), buildSummary(service), actions, rebuildButton(project, service), problemOf(project, service));
}

export const errorText = (text) => el("pre", { class: "error", tabindex: "0" }, stripControls(text));

export const stateBadge = ({ state, health, buildFailed }) =>
  el("span", { class: "status", "data-health": health }, tile(health), buildFailed ? "build failed" : state);

export const urlOf = ({ url, links }) => el("span", { class: "url" }, links.includes(url) ? appLinks([url]) : url && el("code", {}, url));

export function buildSummary({ builtAt, buildSeconds, buildFailed }) {
  const age = formatDuration(Math.max(0, Date.now() - builtAt * 1000));
  return el("span", { class: "built" }, builtAt > 0 && (buildFailed ? `failed ${age} ago` : `built ${age} ago in ${buildSeconds.toFixed(1)} s`));
}

/** Why a service has failed, or what it waits for; null if there is nothing to report. */
export function problemOf(project, service) {
  const { error, health, buildFailed, buildLog, buildErrorLine } = service;
  if (buildFailed && buildLog) {
    const [message, ...output] = buildLog.trimEnd().split("\n").slice(buildErrorLine);
    const link = el("a", { href: linkToProject(project, service, "build") }, "Open the build log");
    return el("div", { class: "problem" }, errorText([message, ...output.slice(-EXCERPT_LINES)].join("\n")), link);
  }
  return error ? el("div", { class: "problem" }, health === "failing" ? errorText(error) : stripControls(error)) : null;
}

/** Return the button that rebuilds a service, or the project if no service is given. Return null if a rebuild is not possible. */
export function rebuildButton(project, service) {
  if (!project.canRebuild || (service && !service.canRebuild)) return null;
  const isAllowed = byId("allow-changes").checked;
  const attributes = { class: "rebuild", "aria-label": `Rebuild ${service?.name ?? "all"}`, disabled: !isAllowed, title: !isAllowed && "Turn on “Allow changes” first" };
  return el("button", { ...attributes, onclick: ({ detail }) => detail > 1 || requestRebuild(project, service) }, service ? "Rebuild" : "Rebuild all");
}
