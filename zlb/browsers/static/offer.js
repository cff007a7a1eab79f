// Follows what the server offers, and says that in words. browsers/page.py is the other side.

import { RETRY_MS, request } from "./connection.js";
import { load, store } from "./storage.js";
import { find, show } from "./widgets.js";

/**
 * @typedef {"running" | "waiting" | "paused" | "stopped" | "ended"} State
 * @typedef {{name: string, kernel: string, obstacle: string, state: State, own_code: boolean,
 *   has_ended_early: boolean}} Job
 * @typedef {{owner: string, jobs: Job[], mining: boolean, own_code: boolean, takes_more: boolean, cores_max: number,
 *   version: string, name: string, integers: number}} Offer
 */

/** The server answers within five seconds, but a change of network can lose the request. */
const PATIENCE_MS = 20_000;
const SECRET_KEY = `zlb-visitor:${location.pathname}`;
/** @type {Record<State, (names: string) => string>} */
const SENTENCES = {
  running: (names) => `Now: ${names}.`,
  waiting: (names) => `Waiting: ${names}.`,
  paused: (names) => `Paused: ${names}.`,
  stopped: (names) => `Stopped: ${names}.`,
  ended: (names) => `Finished: ${names}. Thank you.`,
};

/** The visitor's name and credit follow from it. */
export function getSecret() {
  const secret = load(SECRET_KEY) ?? crypto.getRandomValues(new Uint32Array(5)).join("-");
  store(SECRET_KEY, secret);
  return secret;
}

/**
 * Never returns. The server holds each request back until it has news, or for five seconds.
 * @param {(offer: Offer) => void} onOffer
 * @param {(error: unknown) => void} onError
 */
export async function followOffer(onOffer, onError) {
  let known = "";
  for (;;) {
    const pause = new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    const headers = { "X-Zlb-Visitor": getSecret(), "X-Zlb-Known": known };
    /** @type {Offer | undefined} */
    let offer;
    try {
      offer = await request("lend/info", undefined, { headers, signal: AbortSignal.timeout(PATIENCE_MS) });
    } catch (error) {
      onError(error);
    }
    if (offer) onOffer(offer);
    if (!offer || offer.version === known) await pause;
    known = offer?.version ?? "";
  }
}

/**
 * Return the most active state among the searches that browsers can help, if there are any.
 * @param {Offer} offer
 */
export function findState({ jobs }) {
  const states = /** @type {State[]} */ (Object.keys(SENTENCES));
  return states.find((state) => jobs.some((job) => job.state === state && !job.obstacle));
}

/** @param {Job[]} jobs */
function listNames(jobs) {
  return jobs.map((job) => `${job.name} (${job.kernel})`).join(", ");
}

/**
 * Return whether a tab that starts now may get work, at once or later.
 * @param {Offer} offer
 */
export function needsHelp(offer) {
  const mayGoOn = offer.jobs.some((job) => job.has_ended_early);
  return offer.takes_more || mayGoOn || !offer.jobs.length || (findState(offer) ?? "ended") !== "ended";
}

/**
 * @param {Offer} offer
 * @param {boolean} isCurrent false while the server does not answer, when only an end is still true
 */
export function drawOffer(offer, isCurrent) {
  show(find("#owner"), ` to the grid of ${offer.owner}`);
  find("#mining").hidden = find("#payout").hidden = !offer.mining;
  find("#searches").hidden = offer.mining || offer.own_code;
  find("#own-code").hidden = !offer.own_code;
  const staysTrue = isCurrent || findState(offer) === "stopped" || findState(offer) === "ended";
  const sentences = Object.entries(SENTENCES).flatMap(([state, describe]) => {
    const jobs = offer.jobs.filter((job) => job.state === state && !job.obstacle && !job.has_ended_early);
    return jobs.length && staysTrue ? describe(listNames(jobs)) : [];
  });
  const unfinished = offer.jobs.filter((job) => job.has_ended_early);
  if (unfinished.length && staysTrue) sentences.push(`Ended early: ${listNames(unfinished)}. Thank you.`);
  if (isCurrent && !offer.jobs.length) sentences.push("No search is offered at the moment.");
  if (isCurrent && offer.takes_more && findState(offer) === "ended") sentences.push("More searches may follow.");
  show(find("#jobs"), sentences.join("\n"));
  const blocked = offer.jobs.filter((job) => job.obstacle);
  const obstacles = blocked.map((job) => `Browsers cannot help with ${job.name}: ${job.obstacle}.`);
  show(find("#obstacle"), obstacles.join("\n"));
}
