// Requests to the member that serves the page. They carry the login token, which is kept until the browser tab closes.

const TOKEN = "cairn-token";
const USER = "cairn-user";

/** The member rejected a request or did not respond. The status is 0 without a response. */
export class RequestError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
    /** Whether logging in may help. */
    this.login = status === 401 || /user name is empty|invalid auth token|revision of auth store is old/.test(message);
    this.denied = status === 403 || /permission denied/.test(message);
  }
}

/** Returns the error of a request with `token`. If that login is still the current one and has ended, announces that. */
function rejection(token, status, message) {
  const error = new RequestError(status, message);
  if (error.login && token === sessionStorage.getItem(TOKEN)) dispatchEvent(new Event("login-required"));
  return error;
}

export const user = () => sessionStorage.getItem(USER);

/** Also forgets the view, which names this user's keys. */
export const logout = () => sessionStorage.clear();

export async function login(name, password) {
  logout();
  const { token } = await post("/v3/auth/authenticate", { name, password });
  sessionStorage.setItem(TOKEN, token);
  sessionStorage.setItem(USER, name);
}

async function send(path, body, signal) {
  const headers = {};
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.Authorization = token;
  if (body !== undefined) headers["Content-Type"] = "application/json";
  const method = body === undefined ? "GET" : "POST";
  let response;
  try {
    response = await fetch(path, { method, headers, body: JSON.stringify(body), signal, cache: "no-store" });
  } catch (error) {
    throw new RequestError(0, error.name === "TimeoutError" ? "The request to this member timed out." : "This member is unreachable.");
  }
  if (response.ok) return response;
  const reason = await response.text();
  let message = reason.trim();
  try {
    message = JSON.parse(reason).message ?? message;
  } catch {
    // The body is plain text.
  }
  throw rejection(token, response.status, message || `The member responded with status ${response.status}.`);
}

async function json(path, body, seconds, cancel) {
  const timeout = AbortSignal.timeout(seconds * 1000);
  const signal = cancel ? AbortSignal.any([timeout, cancel]) : timeout;
  const response = await send(path, body, signal);
  try {
    return await response.json();
  } catch {
    throw new RequestError(0, "This member's response was incomplete.");
  }
}

export const get = (path, seconds = 5, cancel) => json(path, undefined, seconds, cancel);
export const post = (path, body, seconds = 30) => json(path, body, seconds);

/** Reads a key without its value, through a quorum. Fails soon if the member is silent or cannot confirm that it is current. */
export const confirm = (key) => post("/v3/kv/range", { key, keys_only: true }, 5);

/**
 * Yields the responses of a watch on `range`, for the changes after `revision` or else from now. Ends if a compaction has
 * passed that revision. Throws within seconds if changes could be missed, because a silent watch proves nothing.
 */
export async function* watch(range, revision, signal) {
  const token = sessionStorage.getItem(TOKEN);
  const request = { create_request: { ...range, ...(revision !== null && { start_revision: String(revision + 1) }) } };
  const ended = new AbortController();
  const keepConfirming = async () => {
    for (await pause(RETRY); !ended.signal.aborted; await pause(RETRY)) await confirm(range.key);
  };
  keepConfirming().catch((error) => ended.abort(error));
  try {
    const response = await send("/v3/watch", request, AbortSignal.any([signal, ended.signal]));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ;) {
      const { value } = await reader.read().catch(() => ({}));
      if (value === undefined) throw ended.signal.reason ?? new RequestError(0, "The connection to this member was lost.");
      const parts = value.split("\n");
      parts[0] = rest + parts[0];
      rest = parts.pop();
      for (const { result, error } of parts.filter(Boolean).map((part) => JSON.parse(part))) {
        if (error) throw rejection(token, 0, error.message);
        if (result.compact_revision) return;
        // The reason has the prefix of grpc-go's error format.
        if (result.canceled) throw rejection(token, 0, result.cancel_reason?.replace(/^rpc error: code = \w+ desc = /, "") ?? "The member cancelled the watch.");
        yield result;
      }
    }
  } finally {
    ended.abort();
  }
}

/** The time in milliseconds before a failed request is repeated. */
export const RETRY = 3000;

export const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
