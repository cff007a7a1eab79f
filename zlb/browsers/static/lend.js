// The lending page. No worker or WebSocket exists until the visitor presses Start.

import { connect, explain, RETRY_MS, Refusal } from "./connection.js";
import * as format from "./format.js";
import { drawOffer, findState, followOffer, getSecret, needsHelp } from "./offer.js";
import { Pool } from "./pool.js";
import { chart, find, findInput, ignoreDoubleClicks, resize, show } from "./widgets.js";

const SPEED_WINDOW_MS = 3000;
const HISTORY_SAMPLES = 60;
/** A WebAssembly module that only declares a function type with a SIMD vector. */
const SIMD_PROBE = new Uint8Array([0, 97, 115, 109, 1, 0, 0, 0, 1, 5, 1, 96, 0, 1, 123]);
/** @type {Record<string, string>} What a started tab says while it has no slices, by the state of the searches. */
const IDLE_STATUS = {
  paused: "The search is paused. This tab continues with it.",
  stopped: "The search is stopped. This tab continues with it.",
  ended: "The search has ended. This tab continues if more work is offered.",
};

/** @type {import("./offer.js").Offer | undefined} The server's last answer. */
let offer;
/** Why that answer is out of date. */
let outage = "";
/** @type {"stopped" | "connecting" | "reconnecting" | "waiting" | "computing"} */
let phase = "stopped";
/** Why the last session has ended, until the next one begins. */
let farewell = { reason: "", isFault: false };
/** Whether the server has ended the last session with that reason, which explains a following outage best. */
let isAnnounced = false;
/** Whether to start again if a later server offers the same search. */
let mayRepeat = false;
/** Ends the session, or the wait for the next one. */
let release = () => {};
/** What the page announced when the visitor pressed Start. Reconnecting does not change that. */
let consent = { own_code: false, mining: false };
/** @type {{from: number, to: number, hashes: number}[]} */
let recent = [];
/** @type {number[]} */
let speeds = [];

const hasSession = () => phase === "waiting" || phase === "computing";

/** @param {import("./offer.js").Offer} latest */
function onOffer(latest) {
  if (!offer) listCores(Math.min(navigator.hardwareConcurrency || 1, latest.cores_max));
  const isRepeated = mayRepeat && outage !== "" && findState(latest) !== "ended";
  offer = latest;
  outage = "";
  if (!hasSession()) showCredit(latest.integers);
  if (isRepeated) {
    farewell = { reason: "", isFault: false };
    start();
  }
  draw();
}

/**
 * A proxy may fail one request, so this ends no session. The server does that itself if the link has ended.
 * @param {unknown} error
 */
function onOutage(error) {
  const isLinkDead = error instanceof Refusal && error.status === 403;
  outage = isLinkDead ? explain(error) : `${explain(error)} This page keeps trying.`;
  const credit = isLinkDead && error.headers.get("X-Zlb-Credit");
  if (credit) showCredit(Number(credit));
  if (isLinkDead && phase !== "stopped" && !hasSession()) stop();
  else draw();
}

/** @param {number} cores */
function listCores(cores) {
  resize(find("#cores"), cores, "option").forEach((option, index) => {
    show(option, `${index + 1} of ${cores}`);
    option.setAttribute("value", String(index + 1));
  });
  findInput("#cores").value = String(Math.ceil(cores / 2));
}

function start() {
  release();
  mayRepeat = false;
  const cores = Number(findInput("#cores").value);
  const { socket, close } = connect("lend/socket", onMessage, onLost);
  /** @type {Pool | undefined} */
  let pool;
  socket.onopen = () => {
    pool = new Pool(cores, onResult, (reason, retry) => (retry ? reconnect(reason) : stop(reason)));
    const address = consent.mining ? findInput("#address").value.trim() : "";
    socket.send(JSON.stringify({ secret: getSecret(), cores, address, ...consent }));
  };
  release = () => {
    close();
    pool?.close();
  };
  if (phase !== "reconnecting") phase = "connecting";
  draw();

  /** @param {string} reason */
  function onLost(reason) {
    isAnnounced &&= outage !== "";
    reconnect(isAnnounced ? farewell.reason : reason);
  }

  /** @type {(result: {busy_ms: number}, hashes: number) => void} */
  function onResult(result, hashes) {
    socket.send(JSON.stringify(result));
    recent.push({ from: performance.now() - result.busy_ms, to: performance.now(), hashes });
  }

  /** @param {any} message see browsers/sessions.py */
  function onMessage(message) {
    isAnnounced = message.type === "end" && message.reason !== "";
    mayRepeat = Boolean(message.may_repeat);
    if (message.type === "run") pool?.add(message);
    else if (message.type === "cancel") pool?.waiting.delete(message.run);
    else if (message.type === "end" && !message.retry) stop(message.reason, !message.is_over);
    else if (message.type === "end" && message.reason) reconnect(message.reason);
    else if (message.type === "end") start();
    else {
      phase = pool?.isBusy || measureSpeed() ? "computing" : "waiting";
      farewell = { reason: "", isFault: false };
      showCredit(message.integers);
      show(find("#verdict"), message.payout);
      showSpeed();
      draw();
    }
  }
}

/** @param {string} reason */
function reconnect(reason) {
  stop(reason, false);
  const timer = setTimeout(start, RETRY_MS * (1 + Math.random()));
  release = () => clearTimeout(timer);
  phase = "reconnecting";
  draw();
}

function stop(reason = "", isFault = true) {
  release();
  release = () => {};
  phase = "stopped";
  farewell = { reason, isFault };
  recent = [];
  showSpeed();
  draw();
}

function draw() {
  const isStarted = phase !== "stopped";
  const hasFinished = offer && findState(offer) === "ended" && !offer.takes_more && !isStarted;
  const shownOutage = hasSession() || hasFinished ? "" : outage;
  const isFault = farewell.reason ? farewell.isFault : !isStarted;
  show(find("#problem"), farewell.reason || shownOutage, isFault ? "notice bad" : "notice");
  find("#offer").hidden = !offer;
  if (!offer) return;
  drawOffer(offer, !outage || hasSession());
  show(find("#visitor"), `Your name is ${offer.name}.`);
  const status = describePhase(offer);
  find("#visitor").hidden = status.includes(offer.name);
  show(find("#status"), status, phase === "computing" ? "state busy" : "state");
  show(find("#toggle"), isStarted ? "Stop" : "Start", isStarted ? "" : "primary");
  find("#toggle").hidden = find("#cores-choice").hidden = !isStarted && (Boolean(outage) || !needsHelp(offer));
  findInput("#address").disabled = isStarted;
}

/** @param {import("./offer.js").Offer} offer */
function describePhase(offer) {
  if (phase === "stopped") return "Not running";
  if (phase === "connecting") return "Connecting";
  if (phase === "reconnecting") return "Reconnecting";
  if (phase === "computing") return `Computing as ${offer.name}`;
  const isBlocked = offer.jobs.length > 0 && offer.jobs.every((job) => job.obstacle);
  if (isBlocked) return "This tab cannot help at the moment. It continues if other work is offered.";
  const state = findState(offer) ?? "";
  const awaitsNext = state === "ended" && offer.takes_more;
  return (!awaitsNext && IDLE_STATUS[state]) || `Waiting for work as ${offer.name}`;
}

/** @param {number} integers */
function showCredit(integers) {
  show(find("#credit"), format.count(integers));
  find("#credit").title = format.exact(integers);
}

function measureSpeed() {
  recent = recent.filter(({ to }) => to > performance.now() - SPEED_WINDOW_MS);
  const elapsed = Math.max(...recent.map(({ to }) => to)) - Math.min(...recent.map(({ from }) => from));
  return (1000 * recent.reduce((sum, { hashes }) => sum + hashes, 0)) / Math.max(elapsed, 1);
}

function showSpeed() {
  const speed = measureSpeed();
  speeds = [...speeds, speed].slice(-HISTORY_SAMPLES);
  show(find("#speed"), format.rate(speed));
  chart(find("#throughput"), speeds);
}

ignoreDoubleClicks(find("#toggle"));
find("#controls").onsubmit = (event) => {
  event.preventDefault();
  if (phase !== "stopped" || !offer) {
    stop();
    return;
  }
  consent = { own_code: offer.own_code, mining: offer.mining };
  farewell = { reason: "", isFault: false };
  start();
};
find("#cores").onchange = () => phase !== "stopped" && start();
addEventListener("pagehide", () => stop());
showSpeed();
if (globalThis.WebAssembly?.validate(SIMD_PROBE)) followOffer(onOffer, onOutage);
else stop("This browser cannot run searches, which need WebAssembly SIMD. Turn that on, or use another browser.");
