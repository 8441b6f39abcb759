// Requests to the member that serves the page. They carry the login token, which is kept until the browser tab closes.

const TOKEN = "cairn-token";
const USER = "cairn-user";

/** The member rejected a request or did not respond. The status is 0 without a response. */
export class RequestError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
    /** Whether logging in may help. */
    this.login = status === 401 || /user name is empty|invalid auth token/.test(message);
    this.denied = status === 403;
  }
}

export const user = () => sessionStorage.getItem(USER);

export function logout() {
  sessionStorage.removeItem(TOKEN);
  sessionStorage.removeItem(USER);
}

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
  throw new RequestError(response.status, message || `The member responded with status ${response.status}.`);
}

async function json(path, body, seconds, cancel) {
  const timeout = AbortSignal.timeout(seconds * 1000);
  const signal = cancel && AbortSignal.any ? AbortSignal.any([timeout, cancel]) : timeout;
  const response = await send(path, body, signal);
  try {
    return await response.json();
  } catch {
    throw new RequestError(0, "This member's response was incomplete.");
  }
}

export const get = (path, seconds = 5, cancel) => json(path, undefined, seconds, cancel);
export const post = (path, body) => json(path, body, 30);

/** Yields the JSON documents of a stream, one per line, until `signal` aborts it. */
export async function* stream(path, body, signal) {
  const response = await send(path, body, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop();
    for (const part of parts) if (part) yield JSON.parse(part);
  }
}
