// The page of one map or `zlb run`, at ?job=ID: its card, its failures by cause, and one page of its items.

import { explain, Refusal, request } from "./connection.js";
import * as format from "./format.js";
import { addCard, drawJob, drawTab, isOpen } from "./jobs.js";
import { CARET_LINES } from "./programs.js";
import { find, findInput, resize, show, table } from "./widgets.js";

/**
 * @typedef {import("./jobs.js").Job} Job
 * @typedef {{number: number, item: string, status: string, started: string, position?: number, error?: ?string,
 *   peer_name?: ?string, duration_s?: number, peak_bytes?: ?number, devices?: ?string, stdout?: string,
 *   stderr?: string}} Item a running one has only the first four, the peer and the last two
 * @typedef {{items: Item[], next: ?number, failures: {cause: string, count: number, item: string}[]}} Page
 */

export const PAGE_JOB = new URLSearchParams(location.search).get("job");
const PATH = `api/jobs/${encodeURIComponent(PAGE_JOB ?? "")}`;
const TYPING_MS = 250;
const EXPANDED_MAX = 5;
/** As in core/limits.py. */
const RUNNING_ITEMS_MAX = 32;

/** @type {Job | undefined} */
let job;
/** @type {HTMLDetailsElement | undefined} */
let card;
/** Where each page up to the present one begins in the journal. */
let starts = [0];
/** @type {number | undefined} That of the first item on the first page. A retry moves failures to the journal's end. */
let firstPosition;
/** The state of the job when its items were last read. They are read again when it has changed. */
let readAt = "";
/** Counts the readings of items, so that a slow answer cannot replace that to a later question. */
let reading = 0;
let isRefreshing = false;
let isReading = false;

/** @param {boolean} canChange */
export async function drawJobPage(canChange) {
  if (isRefreshing) return;
  isRefreshing = true;
  find("#job-page").hidden = false;
  try {
    drawCard(await request(PATH), canChange);
    show(find("#job-problem"), "");
  } catch (error) {
    show(find("#job-problem"), error instanceof Refusal ? explain(error) : ""); // the page reports a lost server
  }
  isRefreshing = false;
}

/**
 * @param {Job} latest
 * @param {boolean} canChange
 */
function drawCard(latest, canChange) {
  chooseKind(latest);
  const hasFewerFailures = (latest.calls?.failed ?? 0) < (job?.calls?.failed ?? 0);
  if (hasFewerFailures) readAt = "";
  job = latest;
  card ??= find("#one-job").appendChild(addCard(job, true));
  find("#one-job").hidden = false;
  find("#items-card").hidden = !job.calls;
  drawJob(card, job, canChange);
  drawTab([job]);
  // A search may read the whole journal, so mere progress does not repeat it.
  const ignoresProgress = isOpen(job) && findInput("#item-text").value;
  const state = ignoresProgress ? job.label : `${job.label} ${job.done} ${job.elapsed_s}`;
  if (job.calls && state !== readAt && !isReading) {
    readAt = state;
    readItems(findInput("#item-kind").value === "failed");
  }
}

/**
 * Begins with the failures, or with the running items if none has ended. Leaves those when the job does.
 * @param {Job} latest
 */
function chooseKind(latest) {
  const kind = findInput("#item-kind");
  const isRunning = latest.status === "running" && latest.state !== "stopped";
  if (!job && latest.calls?.failed) kind.value = "failed";
  else if (!job && isRunning && !Number(latest.done)) kind.value = "running";
  else if (job && isOpen(job) && !isOpen(latest) && kind.value === "running") {
    kind.value = "all";
  } else if (job?.status !== "complete" && latest.status === "complete" && kind.value === "failed") {
    kind.value = "all"; // a retry has left no failure
    starts = [0];
  }
}

/**
 * Return the first items after a position, unless a later reading has begun.
 * @param {{show: string, text: string}} query
 * @param {number} after
 * @param {number} mine the number of this reading
 */
async function readPage(query, after, mine) {
  /** @type {Page} */
  let page = { items: [], next: after, failures: [] };
  while (!page.items.length && page.next !== null && mine === reading) {
    if (query.text) show(find("#items-note"), `Searching from attempt ${format.exact(page.next + 1)}…`);
    page = await request(`${PATH}/items?${new URLSearchParams({ ...query, after: String(page.next) })}`);
  }
  return page;
}

/** @param {boolean} mayHaveMoved whether the failures may have changed, so that the page number must be checked */
async function readItems(mayHaveMoved) {
  const mine = ++reading;
  const query = { show: findInput("#item-kind").value, text: findInput("#item-text").value };
  isReading = true;
  try {
    let page = await readPage(query, mayHaveMoved ? 0 : starts[starts.length - 1], mine);
    if (mine !== reading) return;
    if (mayHaveMoved && page.items[0]?.position !== firstPosition) starts = [0];
    if (starts.length === 1) firstPosition = page.items[0]?.position;
    else if (mayHaveMoved) page = await readPage(query, starts[starts.length - 1], mine);
    if (mine !== reading) return;
    drawItems(page, query.show);
  } catch (error) {
    if (mine !== reading) return;
    drawItems({ items: [], next: null, failures: [] }, query.show);
    show(find("#items-note"), explain(error));
  }
  isReading = false;
}

/**
 * @param {Page} page
 * @param {string} kind
 */
function drawItems({ items, next, failures }, kind) {
  find("#causes-card").hidden = !failures.length;
  table(find("#causes"), "Failures by cause", failures, [
    { title: "Items", value: (group) => format.exact(group.count), style: "number" },
    { title: "Cause", value: (group) => group.cause, style: "bad" },
    { title: "First item", value: (group) => group.item, style: "mono clip" },
  ]);
  const template = find(".item", /** @type {HTMLTemplateElement} */ (find("#item")).content);
  resize(find("#items"), items.length, template).forEach((element, index) => {
    drawItem(/** @type {HTMLDetailsElement} */ (element), items[index], kind !== "all" && index < EXPANDED_MAX);
  });
  const isCut = kind === "running" && items.length === RUNNING_ITEMS_MAX;
  const note = isCut ? `These ${RUNNING_ITEMS_MAX} have been running the longest.` : "";
  show(find("#items-note"), items.length ? note : "No item matches.");
  find("#pager").hidden = next === null && starts.length === 1;
  show(find("#page-number"), `Page ${format.exact(starts.length)}`);
  find("#previous").toggleAttribute("disabled", starts.length === 1);
  find("#next").toggleAttribute("disabled", next === null);
  find("#next").onclick = () => next !== null && next !== starts.at(-1) && turnTo([...starts, next]);
}

/**
 * @param {HTMLDetailsElement} element
 * @param {Item} item
 * @param {boolean} isExpanded
 */
function drawItem(element, item, isExpanded) {
  const key = `${item.number} ${item.position}`;
  if (element.dataset.key !== key) element.open = isExpanded;
  element.dataset.key = key;
  const started = Date.parse(item.started) / 1000;
  const verdict = item.status === "retried" ? `run again after: ${item.error}` : (item.error ?? item.status);
  show(find(".place", element), `#${item.number}`);
  show(find(".name", element), item.item);
  show(find(".verdict", element), verdict, `verdict clip ${item.status === "failed" ? "bad" : "muted"}`);
  const seconds = item.duration_s ?? Math.max(0, Date.now() / 1000 - started);
  show(find(".number", element), format.itemDuration(seconds));
  const facts = [
    started && `Started ${format.time(started)}`,
    item.peer_name && `on ${item.peer_name}`,
    item.devices && `GPU ${item.devices}`,
    item.peak_bytes && `${format.exact(Math.ceil(item.peak_bytes / 2 ** 20))} MiB at most`,
  ];
  show(find(".about", element), facts.filter(Boolean).join(" · "));
  const isMap = job?.kind === "map";
  find(".output", element).hidden = !item.stdout;
  show(find(".output pre", element), item.stdout ?? "");
  find(".errors", element).hidden = !item.stderr;
  find(".errors", element).classList.toggle("failure", item.status === "failed");
  show(find(".errors figcaption", element), isMap ? "Traceback" : "Standard error");
  show(find(".errors pre", element), (isMap ? item.stderr?.replace(CARET_LINES, "") : item.stderr) ?? "");
}

/** @param {number[]} pages */
function turnTo(pages) {
  starts = pages;
  readItems(false);
}

let typing = 0;
find("#back").setAttribute("href", location.pathname);
find("#item-kind").onchange = () => turnTo([0]);
find("#item-text").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(turnTo, TYPING_MS, [0]);
};
find("#previous").onclick = () => starts.length > 1 && turnTo(starts.slice(0, -1));
