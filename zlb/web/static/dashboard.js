// The dashboard's connection and dialogs.

import { applyPatch, connect, explain, RETRY_MS, request } from "./connection.js";
import { drawJobPage, PAGE_JOB } from "./items.js";
import { drawTab } from "./jobs.js";
import { draw } from "./panels.js";
import { find, findInput, resize, show } from "./widgets.js";

/**
 * @typedef {{url: string, expires_at: number, qr: number[][], by_default: boolean}} Lending
 * @typedef {{owner: string, read_only: string, kernels: string[], lending: ?Lending}} Session
 */

/** @type {import("./panels.js").Snapshot | undefined} */
let snapshot;
let canChange = false;

function redraw() {
  find("#open-search").toggleAttribute("disabled", !canChange);
  if (!snapshot) return;
  if (PAGE_JOB) {
    drawJobPage(canChange);
    return;
  }
  drawTab(snapshot.jobs);
  if (!document.hidden) draw(snapshot, canChange);
}

async function start() {
  try {
    applySession(await request("api/session"));
    const received = /** @type {import("./panels.js").Snapshot} */ ({});
    connect("api/live", (patch) => onSnapshot(applyPatch(received, patch)), onLost);
  } catch (error) {
    onLost(explain(error));
  }
}

/** @param {import("./panels.js").Snapshot} received */
function onSnapshot(received) {
  snapshot = received;
  show(find("#connection"), "Live", "state live");
  show(find("#problem"), received.problem && `Waiting for the grid: ${received.problem}.`);
  find("#grid").classList.remove("stale");
  redraw();
}

/** @param {string} reason */
function onLost(reason) {
  canChange = false;
  show(find("#connection"), "Disconnected", "state failed");
  show(find("#problem"), snapshot ? `${reason} Showing the last known state while reconnecting.` : reason);
  find("#grid").classList.add("stale");
  redraw();
  setTimeout(start, RETRY_MS);
}

/** @param {Session} session */
function applySession({ owner, read_only, kernels, lending }) {
  canChange = !read_only;
  show(find("#owner"), owner);
  show(find("#read-only"), read_only && `Read-only. ${read_only}`);
  resize(find("[name=kernel]"), kernels.length, "option").forEach((option, index) => {
    show(option, kernels[index]);
  });
  find("#open-lending").hidden = find("#offer").hidden = !lending;
  if (!lending) return;
  findInput("[name=offer]").defaultChecked = lending.by_default;
  findInput("#link").value = lending.url;
  const expiry = new Date(lending.expires_at * 1000).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
  show(find("#expiry"), lending.url ? `Expires ${expiry}.` : "The link has expired or was revoked.");
  const squares = lending.qr.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x},${y}h1v1h-1z` : "")));
  find("#qr").toggleAttribute("hidden", !lending.url);
  find("#qr").setAttribute("viewBox", `-4 -4 ${lending.qr.length + 8} ${lending.qr.length + 8}`);
  find("#qr path").setAttribute("d", squares.join(""));
}

/** @param {SubmitEvent} event */
async function submitSearch(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  if (form.ariaBusy) return;
  const { match, difficulty, digest, offer, ...fields } = Object.fromEntries(new FormData(form));
  const goal = match ? { match, difficulty: difficulty ? Number(difficulty) : null } : { digest };
  form.ariaBusy = "true";
  const error = await request("api/jobs", { ...fields, ...goal, offer: Boolean(offer) }).then(() => "", explain);
  form.ariaBusy = null;
  show(find(".notice", form), error);
  if (!error) form.closest("dialog")?.close();
}

/** @param {Promise<Session>} answer */
async function updateLink(answer) {
  show(find("#lending .notice"), await answer.then(applySession).then(() => "", explain));
}

/** The clipboard API is missing on plain HTTP, which is usual on a LAN. */
function copyLink() {
  findInput("#link").select();
  show(find("#expiry"), document.execCommand("copy") ? "Copied." : "Press Ctrl-C to copy the selected link.");
}

for (const dialog of document.querySelectorAll("dialog")) {
  find(`#open-${dialog.id}`).addEventListener("click", () => dialog.showModal());
  find(".close", dialog).onclick = () => dialog.close();
}
find("#open-lending").onclick = () => updateLink(request("api/session"));
find("#copy").onclick = copyLink;
find("#renew").onclick = () => updateLink(request("api/lending/renew", {}));
find("#revoke").onclick = () => updateLink(request("api/lending/revoke", {}));
find("#search-form").onsubmit = submitSearch;
find("[name=match]").onchange = () => {
  find("#digest").hidden = Boolean(findInput("[name=match]").value);
  find("#difficulty").hidden = !find("#digest").hidden;
};
find("#filter").oninput = document.onvisibilitychange = redraw;
start();
