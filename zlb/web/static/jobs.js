// The list of jobs, each with its range map and controls.

import { explain, request } from "./connection.js";
import * as format from "./format.js";
import { drawProgram, listCallFacts } from "./programs.js";
import { find, ignoreDoubleClicks, resize, show, table, tint } from "./widgets.js";

/**
 * @typedef {{n: string, digest: string, text?: ?string, result?: string}} Hit
 * @typedef {{cell_size: string, nodes: string[], names: string[], cells: number[]}} RangeMap
 * @typedef {{job: string, name: string, kernel: string, status: string, detail: string, size: string, done: string,
 *   state: string, label: string, resumable: boolean, task?: string,
 *   hits: string, recomputed: string, elapsed_s: number, eta_s: ?number, speed: number, last_hits: Hit[],
 *   best: ?Hit,
 *   managed: boolean, offered: ?boolean, map: ?RangeMap, goal: string, epoch: number,
 *   calls: ?import("./programs.js").Calls, search?: string, kind?: string, submitter?: ?string, keeper?: ?string,
 *   standby?: {text: string},
 *   submitted: ?string, uncollected: boolean}} Job
 */

// As in protocols/search/coordinator/range_map.py.
const FLAGS = ["leased", "done", "redone"];
const LEGEND_MAX = 10;
const EXPANDED_MAX = 3;

/** @type {Map<string, HTMLDetailsElement>} */
const cards = new Map();
/** @type {Set<HTMLDetailsElement>} Cards that opened by themselves, until the user touches them. */
const selfOpened = new Set();

/** @param {Job} job */
export const isOpen = (job) => job.state !== "ended";

/** @type {Job[]} Ended jobs that the live feed leaves out, as they were when the user asked for them. */
let older = [];
/** How many the live feed left out at that time. */
let olderAsked = 0;

/**
 * Say in the tab's title and icon whether an open job has failures, or the newest one that has ended.
 * @param {Job[]} jobs as for `drawJobs`
 */
export function drawTab(jobs) {
  const current = [...jobs.filter((job) => !isOpen(job)).slice(-1), ...jobs.filter(isOpen)];
  const items = current.reduce((sum, job) => sum + (job.calls?.failed ?? 0), 0);
  const isStopped = current.some((job) => job.state === "stopped");
  const isBad = items > 0 || isStopped || current.some((job) => job.status === "failed");
  const warning = items ? `${format.exact(items)} failed` : isBad && (isStopped ? "Stopped" : "Failed");
  document.title = [warning, find("#owner").textContent, "zlb"].filter(Boolean).join(" · ");
  const icon = isBad ? "static/icon-failed.svg" : "static/icon.svg";
  if (find("link[rel=icon]").getAttribute("href") !== icon) find("link[rel=icon]").setAttribute("href", icon);
}

/**
 * @param {Job[]} live the least important first
 * @param {number} olderCount
 * @param {boolean} canChange
 */
export function drawJobs(live, olderCount, canChange) {
  const liveIds = new Set(live.map((job) => job.job));
  const jobs = [...older.filter((job) => !liveIds.has(job.job)), ...live];
  const missing = olderCount - (jobs.length - live.length);
  find("#older").hidden = !(missing > 0);
  show(find("#older button"), `Show ${missing} older`);
  find("#older button").onclick = () => loadOlder(olderCount).then(() => drawJobs(live, olderCount, canChange));
  if (older.length && olderCount !== olderAsked) loadOlder(olderCount);
  const focused = document.activeElement;
  const shown = [...jobs].reverse();
  const ids = new Set(shown.map((job) => job.job));
  for (const [id, card] of cards) {
    if (ids.has(id)) continue;
    card.remove();
    cards.delete(id);
    selfOpened.delete(card);
  }
  const list = find("#jobs");
  const isFirst = cards.size === 0;
  shown.forEach((job, index) => {
    const card = cards.get(job.job) ?? addCard(job, index < EXPANDED_MAX && (!isFirst || !index || isOpen(job)));
    if (list.children[index] !== card) list.insertBefore(card, list.children[index] ?? null);
    card.ontoggle = () => drawJob(card, job, canChange);
    drawJob(card, job, canChange);
  });
  // A card loses the focus when it moves.
  if (focused instanceof HTMLElement && document.activeElement === document.body)
    focused.focus({ preventScroll: true });
  find("#map-legend").hidden = !jobs.some((job) => job.map);
  // New cards must not push the peers off the page: close the ended ones first, then the oldest.
  const closable = jobs.flatMap((job) => cards.get(job.job) ?? []).filter((card) => selfOpened.has(card));
  for (const card of closable.slice(0, -EXPANDED_MAX)) {
    card.open = false;
    selfOpened.delete(card);
  }
}

export function clearNotices() {
  for (const card of cards.values()) show(find(".notice", card), "");
}

/** @param {number} count */
async function loadOlder(count) {
  olderAsked = count;
  try {
    older = (await request("api/jobs")).filter((/** @type {Job} */ job) => !isOpen(job));
  } catch (error) {
    show(find("#problem"), explain(error));
  }
}

/**
 * @param {Job} job
 * @param {boolean} isExpanded
 */
export function addCard(job, isExpanded) {
  const template = /** @type {HTMLTemplateElement} */ (find("#job"));
  const card = /** @type {HTMLDetailsElement} */ (find("details", template.content).cloneNode(true));
  card.open = isExpanded;
  if (isExpanded) selfOpened.add(card);
  card.addEventListener("click", () => selfOpened.delete(card));
  ignoreDoubleClicks(find(".actions", card));
  cards.set(job.job, card);
  return card;
}

/**
 * @param {HTMLDetailsElement} card
 * @param {Job} job
 * @param {boolean} canChange
 */
export function drawJob(card, job, canChange) {
  const share = Number(job.done) / Number(job.size); // not finite if a program's total is unknown
  show(find(".title", card), describeTitle(job));
  const when = [(job.name || job.task) && job.job, job.submitted && format.date(job.submitted)];
  show(find(".when", card), when.filter(Boolean).join(" · "));
  find(".uncollected", card).hidden = !job.uncollected || isOpen(job);
  const answer = job.status === "found" && job.hits === "1" ? job.last_hits[0] : job.best;
  if (job.calls?.failed) show(find(".answer", card), `${format.exact(job.calls.failed)} failed`, "answer bad");
  else show(find(".answer", card), answer ? `${job.best ? "best: " : ""}${answer.text ?? answer.n}` : "", "answer");
  if (find(".state", card).textContent !== job.label) show(find(".notice", card), "");
  show(find(".state", card), job.label, `state ${isOpen(job) ? job.state : job.status}`);
  card.classList.toggle("troubled", Boolean(job.calls?.failed));
  show(find(".percent", card), isOpen(job) ? format.percent(share, 1) : format.duration(job.elapsed_s));
  if (!card.open) return;
  show(find(".goal", card), job.goal && `Looks for ${job.goal}, using ${job.kernel}`);
  drawBar(find(".bar", card), job, share);
  drawMap(card, job);
  if (job.calls) drawProgram(card, job, job.calls);
  const calls = job.search ? null : job.calls;
  const facts = Object.entries(calls ? listCallFacts(job, calls, isOpen(job)) : listSearchFacts(job));
  const pair = document.createElement("div");
  pair.append(document.createElement("dt"), document.createElement("dd"));
  resize(find(".facts", card), facts.length, pair).forEach((fact, index) => {
    show(find("dt", fact), facts[index][0]);
    show(find("dd", fact), facts[index][1]);
  });
  show(find(".detail", card), job.detail);
  table(find(".hits", card), job.task ? "Latest results" : "Latest hits", [...job.last_hits].reverse(), [
    { title: job.task ? "Call" : "Hit", value: (hit) => (hit.text ? `${hit.text} (${hit.n})` : hit.n), style: "mono" },
    { title: job.task ? "Result" : "Digest", value: (hit) => hit.result ?? hit.digest, style: "mono muted clip" },
  ]);
  const isCut = job.last_hits.length > 0 && Number(job.hits) > job.last_hits.length;
  find(".hits-note", card).hidden = !isCut;
  show(find(".hits-note", card), `These are the latest ${job.last_hits.length} of ${format.exact(Number(job.hits))}.`);
  const owner = job.epoch ? "a tracker that is not connected" : "its submitter";
  const kernel = job.goal ? "" : job.kernel;
  const about = [
    job.search ? `search ${job.search}` : (job.kind ?? kernel),
    job.submitter && `from ${job.submitter}`,
    job.keeper && `kept by ${job.keeper}`,
    job.standby && `standby ${job.standby.text}`,
    job.state === "stopped" && `to continue it: zlb ${job.resumable ? "retry" : "status"} ${job.job}`,
    job.uncollected && `to collect it: zlb wait ${job.job}`,
    isOpen(job) && !job.managed && `controlled by ${owner}`,
  ];
  show(find(".about", card), about.filter(Boolean).join(" · "));
  const link = Object.assign(find(".items-link", card), {
    hidden: !(job.calls && job.managed),
    href: `?job=${encodeURIComponent(job.job)}`,
  });
  show(link, job.calls?.failed ? "Show failures" : "Show items");
  bindButtons(card, job, canChange);
}

/**
 * The script of a command is zlb itself, which says nothing.
 * @param {Job} job
 */
function describeTitle({ job, name, kind, calls, task }) {
  const isUnnamedCommand = calls && kind === "commands" && name === `${calls.script}: ${calls.function}`;
  return isUnnamedCommand ? calls.function : name || task || job;
}

/**
 * @param {HTMLElement} bar
 * @param {Job} job
 * @param {number} share of the items that have ended, including the failed ones
 */
function drawBar(bar, job, share) {
  bar.hidden = Boolean(job.map) || !Number.isFinite(share);
  if (bar.hidden) return;
  const failed = (job.calls?.failed ?? 0) / Number(job.size);
  bar.ariaValueNow = String(Math.floor(100 * share));
  find(".succeeded", bar).style.width = `${100 * (share - failed)}%`;
  find(".failures", bar).style.width = `${100 * failed}%`;
}

/**
 * @param {Job} job
 * @returns {Record<string, string>}
 */
function listSearchFacts(job) {
  const time = { [isOpen(job) ? "ETA" : "Took"]: format.duration(isOpen(job) ? job.eta_s : job.elapsed_s) };
  if (job.task) return { Done: format.count(job.done), Calls: format.count(job.size), ...time };
  return {
    Searched: format.count(job.done),
    Range: format.count(job.size),
    Speed: format.rate(isOpen(job) ? job.speed : Number(job.done) / (job.elapsed_s || 1)),
    ...time,
    ...(job.search ? {} : { "Searched twice": describeRepeats(job) }),
    Hits: job.hits,
  };
}

/**
 * Nobody knows how much a coordinator had not saved when it was replaced.
 * @param {Job} job
 */
function describeRepeats({ epoch, recomputed }) {
  if (epoch <= 1) return format.count(recomputed);
  return recomputed === "0" ? "unknown" : `at least ${format.count(recomputed)}`;
}

/**
 * @param {HTMLElement} card
 * @param {Job} job
 */
function drawMap(card, { map, size }) {
  const element = find(".map", card);
  element.hidden = !map;
  if (!map) return;
  resize(element, map.cells.length, "i").forEach((cell, index) => {
    const value = map.cells[index];
    const drawn = `${value} ${map.names[value >> FLAGS.length]}`;
    if (cell.dataset.drawn === drawn) return;
    cell.dataset.drawn = drawn;
    const flags = FLAGS.filter((_, bit) => value & (1 << bit));
    show(cell, "", ["cell", ...flags].join(" "));
    tint(cell, map.nodes[value >> FLAGS.length]);
    cell.title = [map.names[value >> FLAGS.length], ...flags].filter(Boolean).join(", ");
  });
  const counts = FLAGS.map((flag) => `${element.getElementsByClassName(flag).length} ${flag}`);
  element.ariaLabel = `The range in ${map.cells.length} parts: ${counts.join(", ")}`;
  const names = map.names.slice(1, 1 + LEGEND_MAX);
  const notes = [];
  if (map.names.length > 1 + LEGEND_MAX) notes.push(`and ${map.names.length - 1 - LEGEND_MAX} more`);
  const extent = Number(map.cell_size) * map.cells.length;
  if (extent < Number(size)) notes.push(`The map shows the first ${format.count(extent)}.`);
  const entries = [...names, ...notes];
  resize(find(".owners", card), entries.length, "span").forEach((entry, index) => {
    show(entry, entries[index], index < names.length ? "peer" : "");
    tint(entry, map.nodes[index + 1] ?? "");
  });
}

/**
 * @param {HTMLElement} card
 * @param {Job} job
 * @param {boolean} canChange
 */
function bindButtons(card, job, canChange) {
  const path = `api/jobs/${encodeURIComponent(job.job)}`;
  /** @type {(selector: string, isShown: boolean, label: string, act: () => Promise<unknown>) => void} */
  const bind = (selector, isShown, label, act) => {
    const button = find(selector, card);
    if (!isShown && document.activeElement === button) find("summary", card).focus({ preventScroll: true });
    button.hidden = !isShown;
    show(button, label);
    button.onclick = async () => {
      if (button.ariaBusy) return;
      button.ariaBusy = "true";
      show(find(".notice", card), await act().then(() => "", explain));
      button.ariaBusy = null;
    };
  };
  const canSteer = canChange && job.managed && isOpen(job);
  const isPaused = job.status === "paused";
  bind(".pause", canSteer, isPaused ? "Resume" : "Pause", () =>
    request(`${path}/${isPaused ? "resume" : "pause"}`, {}),
  );
  bind(".cancel", canSteer, "Cancel", async () => {
    const warning = job.resumable ? "" : " It cannot be resumed.";
    if (confirm(`Cancel ${job.name || job.job}?${warning}`)) await request(`${path}/cancel`, {});
  });
  const isUnfinished = !isOpen(job) || job.state === "stopped" || Boolean(job.calls?.failed);
  bind(".retry", canChange && job.resumable && isUnfinished, "Retry", () => request(`${path}/retry`, {}));
  bind(".offer", canChange && job.offered !== null, job.offered ? "Withdraw from browsers" : "Offer to browsers", () =>
    request(`${path}/${job.offered ? "withdraw" : "offer"}`, {}),
  );
  bind(".download", job.managed && job.hits !== "0", "Download hits", async () => {
    /** @type {Hit[]} */
    const hits = await request(`${path}/hits`);
    const lines = hits.map((hit) => `${hit.n}\t${hit.digest}${hit.text ? `\t${hit.text}` : ""}\n`);
    const href = URL.createObjectURL(new Blob(lines));
    Object.assign(document.createElement("a"), { href, download: `${job.job}.tsv` }).click();
    URL.revokeObjectURL(href);
  });
}
