// Requests to the server. The token arrives in the URL's fragment, which browsers never send.
// All paths are relative, because a proxy may serve the pages below any prefix.

/** Unlike the document's URL, this has no user and password, which fetch() would refuse. */
const BASE = location.origin + location.pathname;

const KEY = `token:${location.pathname}`;
const given = /token=([\w-]+)/.exec(location.hash)?.[1];
if (given) {
  sessionStorage.setItem(KEY, given);
  // A lending link is meant to be bookmarked and passed on. The dashboard's token should not be on the screen.
  if (!location.pathname.endsWith("/lend")) history.replaceState(null, "", location.pathname + location.search);
}
addEventListener("hashchange", () => location.reload());
const token = sessionStorage.getItem(KEY) ?? "none";

export const RETRY_MS = 2000;

/** The server answered, with an error. */
export class Refusal extends Error {}

/** A proxy answered instead of the server. */
class ProxyError extends Error {}

/**
 * GET, or POST if there is a body.
 * @param {string} path
 * @param {object} [body]
 */
export async function request(path, body) {
  const response = await fetch(new URL(path, BASE), {
    method: body ? "POST" : "GET",
    headers: { "X-Zlb-Token": token }, // Authorization may carry a proxy's password
    body: body && JSON.stringify(body),
  });
  if (response.ok) return response.json();
  if (response.headers.get("Content-Type")?.startsWith("text/plain")) throw new Refusal(await response.text());
  throw new ProxyError(`The proxy answered with HTTP status ${response.status}.`);
}

/** @param {unknown} error */
export function explain(error) {
  if (error instanceof Refusal || error instanceof ProxyError) return error.message;
  console.warn(error);
  return "The server does not answer.";
}

/**
 * Apply a patch of web/live_feed.py in place, and return the result.
 * @param {any} old
 * @param {any} patch
 */
export function applyPatch(old, patch) {
  if (!(old instanceof Object && patch instanceof Object) || Array.isArray(patch)) return patch;
  for (const [key, value] of Object.entries(patch)) old[key] = applyPatch(old[key], value);
  return old;
}

/**
 * Open a WebSocket, and return it with a function that closes it without calling `onLost`.
 * The server sends something every second, so silence counts as a lost connection.
 * @param {string} path
 * @param {(message: any) => void} onMessage
 * @param {(reason: string) => void} onLost
 */
export function connect(path, onMessage, onLost) {
  const SILENCE_MS = 10_000;
  const socket = new WebSocket(new URL(path, BASE.replace("http", "ws")), ["zlb", token]);
  let reason = "No WebSocket could be opened: the server is full or down, or a proxy does not forward WebSockets.";
  socket.addEventListener("open", () => {
    reason = "The connection was lost.";
  });
  let timer = setTimeout(lose, SILENCE_MS);
  function close() {
    clearTimeout(timer);
    socket.onclose = socket.onmessage = null;
    socket.close();
  }
  function lose() {
    close();
    onLost(reason);
  }
  socket.onclose = lose;
  socket.onmessage = (event) => {
    clearTimeout(timer);
    timer = setTimeout(lose, SILENCE_MS);
    onMessage(JSON.parse(event.data));
  };
  return { socket, close };
}
