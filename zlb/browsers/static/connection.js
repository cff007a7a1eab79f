// Requests to the server. The token arrives in the URL's fragment, which browsers never send.
// All paths are relative, because a proxy may serve the pages below any prefix.

/** Unlike the document's URL, this has no user and password, which fetch() would refuse. */
const BASE = location.origin + location.pathname;

export const RETRY_MS = 2000;
export const credentials = { token: /token=([\w-]+)/.exec(location.hash)?.[1] ?? "none" };
addEventListener("hashchange", () => location.reload());

/** The server or a proxy answered with an error in plain text. */
export class Refusal extends Error {
  /**
   * @param {string} text
   * @param {Response} response
   */
  constructor(text, { status, headers }) {
    super(text);
    this.status = status;
    this.headers = headers;
  }
}

/** A proxy answered instead of the server. */
class ProxyError extends Error {}

/**
 * GET, or POST if there is a body.
 * @param {string} path
 * @param {object} [body]
 * @param {{headers?: Record<string, string>, signal?: AbortSignal}} options
 */
export async function request(path, body, { headers, signal } = {}) {
  const response = await fetch(new URL(path, BASE), {
    method: body ? "POST" : "GET",
    headers: { "X-Zlb-Token": credentials.token, ...headers }, // Authorization may carry a proxy's password
    body: body && JSON.stringify(body),
    signal,
  });
  if (response.ok) return response.json();
  const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
  if (isText) throw new Refusal(await response.text(), response);
  throw new ProxyError(`The proxy answered with HTTP status ${response.status}.`);
}

/** @param {unknown} error */
export function explain(error) {
  if (error instanceof Refusal || error instanceof ProxyError) return error.message;
  console.warn(error);
  return "The server does not answer.";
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
  const socket = new WebSocket(new URL(path, BASE.replace("http", "ws")), ["zlb", credentials.token]);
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
