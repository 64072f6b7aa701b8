// The list of jobs, for all tables or for one.

import { get } from "./api.js";
import { nodeName } from "./cluster.js";
import { badge, card, code, empty, grid, heading, html, link, muted, stats } from "./elements.js";
import { bytes, count, duration, plural, timestamp } from "./format.js";
import { action } from "./tasks.js";

const isUnfinished = (job) => job.state === "queued" || job.state === "running";
const note = (text) => html("div", { class: "muted" }, text);

function progressOf({ phase, events_read, bytes_read, bytes_total, buckets_merged, buckets_total }) {
  const read = bytes_total > 0 ? `${bytes(bytes_read)} of ${bytes(bytes_total)}` : bytes(bytes_read);
  const merged = buckets_total > 0 && `${count(buckets_merged)} of ${plural(buckets_total, "bucket")}`;
  return [phase, plural(events_read, "event"), read, merged].filter(Boolean).join(" · ");
}

function activityOf({ phase, tasks, finished_tasks, workers, restarts, retried_tasks, retries }) {
  const parts = [
    tasks > 0 ? `${phase}: ${count(finished_tasks)} of ${plural(tasks, "task")}` : phase,
    workers.length > 0 && plural(workers.length, "worker"),
    restarts > 0 && plural(restarts, "restart"),
    retried_tasks > 0 && plural(retried_tasks, "retried task"),
  ];
  const last = retries.at(-1);
  return [
    note(parts.filter(Boolean).join(" · ")),
    last && note(`Last retry: ${last.code} on ${last.node}: ${last.message}`),
  ];
}

function details({ job_id, batch_id, error, progress, activity, waiting_for, deadline_ms }) {
  return [
    code(job_id),
    batch_id && note(["batch ", code(batch_id)]),
    progress && html("div", {}, progressOf(progress)),
    waiting_for && html("div", {}, `Waiting for ${waiting_for}`),
    deadline_ms && note(["Fails at ", timestamp(deadline_ms), " UTC"]),
    ...(activity ? activityOf(activity) : []),
    error && html("div", {}, html("strong", {}, `${error.code}: `), error.message),
    error?.hint && note(`Hint: ${error.hint}`),
  ];
}

function cancelButton({ job_id, kind, table }) {
  // A refresh can move the rows under the pointer, so the question names the job.
  const question = `Cancel the ${kind} job ${job_id}${table && ` of table ${table}`}?`;
  function check({ state }) {
    // A statement takes a moment to stop.
    if (state === "cancelled" || (kind === "statement" && state === "running")) return;
    const reason = isUnfinished({ state }) ? "its commit is already prepared" : `it has already ${state}`;
    throw new Error(`Job ${job_id} was not cancelled, because ${reason}.`);
  }
  return action("Cancel", "job/cancel", { job: job_id }, {}, { question, check });
}

function jobCard(title, jobs, now, showsTable) {
  const elapsed = (job) => duration(((job.finished_ms ?? now) - job.submitted_ms) / 1000);
  const age = (job) => (job.finished_ms === null ? `${elapsed(job)} ago` : `finished after ${elapsed(job)}`);
  const node = (job) => (job.node_id === null ? muted("none") : code(nodeName(job.node_id)));
  const columns = [
    ["Job", details, "prose job"],
    ["Kind", (job) => [job.kind, job.statement && note(job.statement)]],
    showsTable && ["Table", (job) => (job.table ? link(job.table, "tables", job.table, "jobs") : muted("none")), "name"],
    ["State", (job) => [badge(job.state), job.can_cancel && isUnfinished(job) && cancelButton(job)]],
    ["Node", (job) => [node(job), job.takeovers > 0 && note(plural(job.takeovers, "takeover"))]],
    ["Submitted (UTC)", (job) => [timestamp(job.submitted_ms), note(age(job))]],
  ];
  const keyOf = (job) => `${job.job_id} ${job.submitted_ms}`;
  const rows = jobs.length ? grid(columns.filter(Boolean), jobs, { keyOf }) : empty("No recent jobs.");
  return card(title, `${plural(jobs.length, "job")}, unfinished first`, rows);
}

export const jobsPage = {
  load: () => get("jobs"),
  view({ jobs }, { now }) {
    const total = (state) => count(jobs.filter((job) => job.state === state).length);
    return [
      heading("Jobs", "Batches by URL, SQL statements, maintenance, exports and spec changes"),
      stats({ Running: total("running"), Queued: total("queued"), Failed: total("failed") }),
      jobCard("Recent jobs", jobs, now, true),
    ];
  },
};

export async function jobsTab({ table, now_ms }) {
  const { jobs } = await get("jobs", { table: table.name });
  return jobCard("Jobs", jobs, now_ms, false);
}
