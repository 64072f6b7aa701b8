// Routing, sign-in and periodic refresh. A page fills its element, and may return a function that refreshes it.
// That function returns the problems that the page shows in full; all others are summarized above the page.

import { clearToken, get, hasToken, setToken } from "./api.js";
import { clusterFaults, loadNodes, nodesPage } from "./cluster.js";
import { code, empty, failure, fill, heading, html, link, warning } from "./elements.js";
import { jobsPage } from "./jobs.js";
import { mirrorPage } from "./mirror.js";
import { pipelinePage, pipelinesPage } from "./pipelines.js";
import { grouped, problemSummary, without } from "./problems.js";
import { sqlPage } from "./sql.js";
import { tablePage, tablesPage } from "./tables.js";

const REFRESH_MS = 3000;
const IN_USE = "main :is(a, .action):is(:focus-visible, :active)";
const PAGES = new Map([
  ["tables", (page, ...path) => (path.length ? tablePage(page, ...path) : tablesPage(page))],
  ["pipelines", (page, name) => (name ? pipelinePage(page, name) : pipelinesPage(page))],
  ["mirror", mirrorPage],
  ["jobs", jobsPage],
  ["nodes", nodesPage],
  ["sql", sqlPage],
]);
const PARTS = ["#page", "#banner", "#cluster", "#notice", "#attention", "#session", "aside nav"];
const [root, banner, cluster, notice, summary, footer, menu] = PARTS.map((id) => document.querySelector(id));
let updateNow = null;

function signIn(error) {
  const input = html("input", { type: "password", required: true, pattern: "[ -~]+", autocomplete: "off" });
  const submit = (event) => {
    event.preventDefault();
    setToken(input.value.trim());
    navigate();
  };
  const form = html(
    "form",
    { class: "card sign-in", submit },
    heading("Sign in", [
      ["Use a token from ", code("tidegate token create"), " or from your identity provider. "],
      "A mirror or pipeline in a terminal prints a link that signs in.",
    ]),
    error && failure(error),
    html("label", {}, "Access token", input),
    html("button", { class: "primary" }, "Sign in"),
  );
  clearToken();
  menu.hidden = true;
  for (const part of [banner, cluster, notice, summary, footer]) fill(part);
  fill(root, form);
  input.focus();
}

function signOut() {
  clearToken();
  location.reload();
}

function showSession(session) {
  menu.hidden = false;
  for (const item of menu.querySelectorAll("[data-monitor]")) item.hidden = !session.can_monitor;
  const [label, click] = hasToken() ? ["Sign out", signOut] : ["Sign in", () => signIn()];
  const account = session.authenticates
    ? [html("strong", {}, session.name), html("button", { click }, label)]
    : "Authentication is off";
  fill(footer, account, html("span", {}, `Version ${session.version}`));
}

function notFound(page) {
  fill(page, empty("This page does not exist. ", link("Show the tables", "tables")));
}

/** Shows what threatens all tables. The page for nodes has the cluster's faults in full. */
async function showLakeFaults(page, session, disk) {
  const show = (failed) => {
    const faults = !location.hash.startsWith("#/nodes") && (failed ? failure(failed) : clusterFaults());
    if (page.isConnected) fill(cluster, faults, disk && warning(`DISK_FILLING: ${disk}`));
  };
  show();
  if (session.can_monitor) await loadNodes().then(() => show(), (error) => error.status && show(error));
}

/** Loads the page's data. Results that arrive after the user has left the page are ignored. */
async function update(page, refresh) {
  try {
    const [session, attention] = await Promise.all([get("session"), get("attention")]);
    if (!page.isConnected) return;
    if (menu.hidden) showSession(session);
    showLakeFaults(page, session, attention.disk);
    const context = { session, now: attention.now_ms, problems: grouped(attention.tables, attention.pipelines) };
    let shown = [];
    try {
      shown = (await refresh?.(context)) ?? [];
    } finally {
      if (page.isConnected) fill(summary, problemSummary(without(context.problems, shown), context));
    }
    const message = `This node is not ready, so its data may be stale: ${session.problems.join("; ")}.`;
    if (page.isConnected) fill(banner, session.problems.length > 0 && failure({ message }));
  } catch (error) {
    if (!page.isConnected) return;
    if (error.status === 401) signIn(hasToken() && error);
    else fill(banner, failure(error));
  }
}

/** Signs in with the link that `mirror --http` prints, and takes the token out of the address bar. */
function takeLinkedToken() {
  const [, token] = location.hash.match(/^#token=([\w-]+)$/) ?? [];
  if (!token) return;
  setToken(token);
  history.replaceState(null, "", "#/tables");
}

async function navigate() {
  takeLinkedToken();
  const [section = "tables", ...path] = location.hash.split("/").slice(1).filter(Boolean).map(decodeURIComponent);
  const current = section === "mirror" ? "pipelines" : section;
  for (const item of menu.children) item.ariaCurrent = item.hash === `#/${current}` ? "page" : null;
  document.title = `${path[0] ?? menu.querySelector("[aria-current]")?.textContent ?? "Not found"} · Tidegate`;
  const page = html("div");
  for (const part of [banner, notice, summary]) fill(part);
  fill(root, page);
  const refresh = (PAGES.get(section) ?? notFound)(page, ...path);
  updateNow = () => update(page, refresh);
  await update(page, refresh);
  while (page.isConnected) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    // Redrawing would clear a selection, or take the keyboard focus from a link or a button.
    const isInUse = !getSelection().isCollapsed || document.querySelector(IN_USE);
    if (page.isConnected && !document.hidden && !isInUse) await update(page, refresh);
  }
}

addEventListener("hashchange", navigate);
addEventListener("changed", () => updateNow());
navigate();
