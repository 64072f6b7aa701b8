// Routing, sign-in and periodic refresh. Each change draws the whole page again, and Preact updates only what differs.
//
// A page is an object with up to three functions. `load(context)` fetches its data, and `view(data, context)` returns its content.
// `problems(data, context)` returns the problems that it shows in full; all others are summarized above it.

import { clearToken, get, hasToken, setToken } from "./api.js";
import { clusterFaults, loadNodes, nodesPage } from "./cluster.js";
import { code, empty, failure, heading, html, link, redraw, warning } from "./elements.js";
import { timestamp } from "./format.js";
import { jobsPage } from "./jobs.js";
import { mirrorPage } from "./mirror.js";
import { pipelinePage, pipelinesPage } from "./pipelines.js";
import { render } from "./preact.js";
import { grouped, problemSummary, without } from "./problems.js";
import { sqlPage } from "./sql.js";
import { tablePage, tablesPage } from "./tables.js";
import { noticeBox, tasks } from "./tasks.js";

const REFRESH_MS = 3000;
/** A page says that it is out of date once its update has taken this long. */
const PATIENCE_MS = 10_000;
const PAGES = new Map([
  ["tables", (...path) => (path.length ? tablePage(...path) : tablesPage())],
  ["pipelines", (name) => (name ? pipelinePage(name) : pipelinesPage)],
  ["mirror", mirrorPage],
  ["jobs", () => jobsPage],
  ["nodes", () => nodesPage],
  ["sql", sqlPage],
]);
const notFound = () => ({ view: () => empty("This page does not exist. ", link("Show the tables", "tables")) });
const [main, footer, menu] = ["main", "#session", "aside nav"].map((selector) => document.querySelector(selector));

const state = {
  /** The page that the address names, and its key, which the tabs of one table share. */
  wanted: null,
  /** The page that was last loaded, with its data and the time. */
  shown: null,
  /** The session, the node's time and all problems. */
  context: null,
  /** The update that is in progress. */
  pending: null,
  error: null,
  clusterError: null,
  signsIn: false,
};

function signIn(error) {
  clearToken();
  Object.assign(state, { signsIn: true, error, context: null, shown: null, pending: null });
  redraw();
}

function signOut() {
  sessionStorage.clear();
  location.reload();
}

function signInForm() {
  const submit = (event) => {
    event.preventDefault();
    setToken(event.target.querySelector("input").value.trim());
    navigate();
  };
  const input = html("input", { type: "password", required: true, pattern: "[ -~]+", autocomplete: "off", autofocus: true });
  return html(
    "form",
    { class: "card sign-in", submit },
    heading("Sign in", [
      ["Use a token from ", code("tidegate token create"), " or from your identity provider. "],
      "A mirror or pipeline in a terminal prints a link that signs in.",
    ]),
    state.error && failure(state.error),
    html("label", {}, "Access token", input),
    html("button", { class: "primary" }, "Sign in"),
  );
}

function sessionFooter(session) {
  const [label, click] = hasToken() ? ["Sign out", signOut] : ["Sign in", () => signIn(null)];
  const account = session.authenticates
    ? [html("strong", {}, session.name), html("button", { click }, label)]
    : "Authentication is off";
  return [account, html("span", {}, `Version ${session.version}`)];
}

/** Why the page may not show the present. */
function obstacle() {
  const isSlow = state.pending && Date.now() - state.pending.startMs > PATIENCE_MS;
  return state.error ?? (isSlow ? { message: "The node is slow to answer." } : null);
}

function banner() {
  const { shown, context } = state;
  const cause = obstacle();
  const since = shown && `This page has not been updated since ${timestamp(shown.timeMs)} UTC. It keeps trying.`;
  if (cause) return failure({ ...cause, message: cause.message, causes: [...(cause.causes ?? []), since] });

  const problems = context?.session.problems ?? [];
  return problems.length > 0 && failure({ message: `This node is not ready, so its data may be stale: ${problems.join("; ")}.` });
}

function content() {
  const { wanted, shown, context, error, clusterError } = state;
  if (!context) return [banner()];
  const own = shown?.page.problems?.(shown.data, context) ?? [];
  const page = shown ? shown.page.view(shown.data, context) : !error && empty("Loading…");
  return [
    banner(),
    // The page for nodes has the cluster's faults in full.
    wanted.page !== nodesPage && context.session.can_monitor && (clusterError ? failure(clusterError) : clusterFaults()),
    context.disk && warning(`DISK_FILLING: ${context.disk}`),
    noticeBox(),
    (shown || error) && problemSummary(without(context.problems, own), context),
    html("div", { key: wanted.key, id: "page", class: shown && obstacle() && "outdated" }, page),
  ];
}

function draw() {
  const session = state.context?.session;
  menu.hidden = !session;
  for (const item of menu.querySelectorAll("[data-monitor]")) item.hidden = !session?.can_monitor;
  render(session && sessionFooter(session), footer);

  tasks.areBlocked = obstacle() !== null;
  const focusPath = pathOf(document.activeElement);
  const earlierStart = main.querySelector("[autofocus]");
  render(state.signsIn ? signInForm() : content(), main);

  // A row loses the focus when it moves in its list. If the focused element is gone, its nearest container takes over.
  const start = main.querySelector("[autofocus]");
  const target = start && start !== earlierStart ? start : focusPath.find((element) => element.isConnected);
  if (!target || target === document.activeElement) return;
  if (target.tabIndex < 0) target.tabIndex = -1;
  target.focus({ preventScroll: true });
}

/** An element and its containers, innermost first. */
const pathOf = (element) => (element ? [element, ...pathOf(element.parentElement)] : []);

/** A dead node slows this request down, so pages do not wait for it. */
async function updateNodes() {
  state.clusterError = await loadNodes().then(() => null, (error) => error.status && error);
  redraw();
}

/** Loads the page's data. The result is ignored if a later update has begun. */
async function update() {
  const pending = (state.pending = { startMs: Date.now() });
  const { page } = state.wanted;
  let outcome = {};
  try {
    const [session, attention] = await Promise.all([get("session"), get("attention")]);
    if (session.can_monitor) updateNodes();
    const problems = grouped(attention.tables, attention.pipelines);
    outcome = { context: { session, problems, now: attention.now_ms, disk: attention.disk }, error: null };
    outcome.shown = { page, data: await page.load?.(outcome.context), timeMs: Date.now() };
  } catch (error) {
    // What was dropped, or may no longer be seen, must not stay on the page.
    outcome = { ...outcome, error, ...([403, 404].includes(error.status) && { shown: null }) };
  }

  if (state.pending !== pending) return;
  if (outcome.error?.status === 401) return signIn(hasToken() ? outcome.error : null);
  Object.assign(state, outcome, { pending: null });
  redraw();
}

function tick() {
  if (document.hidden || state.signsIn) return;
  if (state.pending) redraw();
  else update();
}

/** Signs in with the link that `mirror --http` prints, and takes the token out of the address bar. */
function takeLinkedToken() {
  const [, token] = location.hash.match(/^#token=([\w-]+)$/) ?? [];
  if (!token) return;
  setToken(token);
  history.replaceState(null, "", "#/tables");
}

/** Unlike `decodeURIComponent`, this keeps a `%` that starts no escape. */
const decoded = (text) => new URLSearchParams(`part=${text.replace(/[+&]/g, encodeURIComponent)}`).get("part");

function navigate() {
  takeLinkedToken();
  const [section = "tables", ...path] = location.hash.split("/").slice(1).filter(Boolean).map(decoded);
  const current = section === "mirror" ? "pipelines" : section;
  for (const item of menu.children) item.ariaCurrent = item.hash === `#/${current}` ? "page" : null;
  document.title = `${path[0] ?? menu.querySelector("[aria-current]")?.textContent ?? "Not found"} · Tidegate`;

  // Another tab of the same table replaces this one only once it has loaded, so its link keeps the focus.
  const wanted = { key: `${section}/${path[0]}`, page: (PAGES.get(section) ?? notFound)(...path) };
  const shown = wanted.key === state.wanted?.key ? state.shown : null;
  Object.assign(state, { wanted, shown, error: null, signsIn: false });
  tasks.notice = null;
  update();
  redraw();
}

addEventListener("hashchange", navigate);
addEventListener("changed", update);
addEventListener("redraw", draw);
addEventListener("visibilitychange", tick);
setInterval(tick, REFRESH_MS);
navigate();
