// Requests to the server. The token arrives in the URL's fragment, which browsers never send.

const KEY = `token:${location.pathname}`;
const given = /token=([\w-]+)/.exec(location.hash)?.[1];
if (given) {
  sessionStorage.setItem(KEY, given);
  history.replaceState(null, "", location.pathname);
}
addEventListener("hashchange", () => location.reload());
const token = sessionStorage.getItem(KEY) ?? "none";

export const RETRY_MS = 2000;

/** The server answered, with an error. */
export class Refusal extends Error {}

/**
 * GET, or POST if there is a body.
 * @param {string} path
 * @param {object} [body]
 */
export async function request(path, body) {
  const response = await fetch(path, {
    method: body ? "POST" : "GET",
    headers: { Authorization: `Bearer ${token}` },
    body: body && JSON.stringify(body),
  });
  if (!response.ok) throw new Refusal(await response.text());
  return response.json();
}

/** @param {unknown} error */
export function explain(error) {
  if (error instanceof Refusal) return error.message;
  console.warn(error);
  return "The server does not answer.";
}

/**
 * Open a WebSocket, and return it with a function that closes it without calling `onLost`.
 * The server sends something every second, so silence counts as a lost connection.
 * @param {string} path
 * @param {(message: any) => void} onMessage
 * @param {() => void} onLost
 */
export function connect(path, onMessage, onLost) {
  const SILENCE_MS = 10_000;
  const socket = new WebSocket(location.origin.replace("http", "ws") + path, ["zlb", token]);
  let timer = setTimeout(lose, SILENCE_MS);
  function close() {
    clearTimeout(timer);
    socket.onclose = socket.onmessage = null;
    socket.close();
  }
  function lose() {
    close();
    onLost();
  }
  socket.onclose = lose;
  socket.onmessage = (event) => {
    clearTimeout(timer);
    timer = setTimeout(lose, SILENCE_MS);
    onMessage(JSON.parse(event.data));
  };
  return { socket, close };
}
