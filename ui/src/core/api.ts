/**
 * Client for the agent's HTTP API.
 *
 * Errors are returned rather than thrown, so that each caller decides how to handle them. Use `useResource` for
 * data that is displayed, and {@link write} for changes.
 */
import { withKeys } from "./service-name";
import { inNamespace } from "./namespace";
import { classifyError, lostAnswer, type ApiError } from "./api-error";
import { datacenter, inDatacenter, isOfOtherAgent } from "./datacenter";
import { withQuery } from "./paths";
import { token } from "./session";

export interface ReplyInfo {
  /** Catalog index of the response, or 0 if there is none. */
  index: number;
  /** Whether ACLs removed rows from the response. */
  isFiltered: boolean;
  /** Number of rows that ACLs removed, or 0 if unknown. */
  hiddenRows: number;
  /** Whether the agent knows a leader. If not, the data may be stale. */
  hasLeader: boolean;
  /** Warnings about written settings that have no effect. */
  warnings: string;
  /** The optional parameters that the agent honoured. Older agents ignore such parameters without an error. */
  applied: readonly string[];
  /** Token for the next page of a list, or empty on the last page. */
  nextToken: string;
}

export type ApiResult<T> = { ok: true; data: T; info: ReplyInfo } | { ok: false; error: ApiError };

export interface RequestOptions {
  /** Request body. Strings and bytes are sent unchanged, and any other value is encoded as JSON. */
  body?: unknown;
  timeoutMillis?: number;
  signal?: AbortSignal;
  /** Token to use instead of this tab's token. */
  token?: string;
  /**
   * Expected modify index or content hash for check-and-set. If the record has a different one, the request fails
   * with `conflict`.
   */
  cas?: number | string;
}

/**
 * Endpoints whose responses have separate name and namespace fields, which `withKeys` combines. The operations
 * of an undo are excluded, because they are sent back unchanged.
 */
const CONSUL_FORMS = /^\/v1\/(internal\/ui|health|config(?!\/\?undo=)|connect\/intentions)\b/;

const READ_MILLIS = 30_000;
/** Timeout for writes. It is longer than for reads because a write may wait for a leader election. */
const WRITE_MILLIS = 60_000;

/** Sends a GET request, as in `await read<CatalogNode[]>("/v1/catalog/nodes")`. */
export async function read<T>(path: string, options: RequestOptions = {}): Promise<ApiResult<T>> {
  if (options.token !== undefined) return request("GET", path, options);
  for (;;) {
    while (readPause) await readPause;
    const interrupted = runningReads.signal;
    const signal = options.signal ? AbortSignal.any([interrupted, options.signal]) : interrupted;
    const result = await request<T>("GET", path, { ...options, signal });
    if (result.ok || !interrupted.aborted) return result;
  }
}

let runningReads = new AbortController();
let readPause: Promise<unknown> | undefined;

/**
 * Interrupts the page's reads while `action` runs, and then sends them again. Reads with their own `token` continue.
 *
 * A browser opens at most six HTTP/1.1 connections to an agent. If the agent is slow, the page's reads occupy all of
 * them, and a further request can reach its timeout before the browser has sent it.
 */
export function withReadsPaused<T>(action: () => Promise<T>): Promise<T> {
  runningReads.abort();
  runningReads = new AbortController();
  const result = action();
  const pause = Promise.allSettled([result]).then(() => {
    if (readPause === pause) readPause = undefined;
  });
  readPause = pause;
  return result;
}

/** The API's maximum page size. */
const PAGE_ROWS_MAX = 10_000;

/**
 * Reads the first `rows` rows of a list, page by page. `info.nextToken` is set if more rows exist. A server that
 * ignores paging returns the whole list as its only page.
 */
export async function readPages<Row>(path: string, rows: number): Promise<ApiResult<Row[]>> {
  let data: Row[] = [];
  for (let nextToken = ""; ;) {
    const size = Math.min(rows - data.length, PAGE_ROWS_MAX);
    const page = await read<Row[]>(withQuery(path, { per_page: size, next_token: nextToken }));
    if (!page.ok) return page;
    data = data.concat(page.data);
    nextToken = page.info.nextToken;
    if (nextToken === "" || data.length >= rows) return { ...page, data };
  }
}

/**
 * Sends a write request. After an `unknown-outcome` error, the write may have been applied, so re-read the data
 * before retrying.
 */
export function write<T>(
  method: "PUT" | "POST" | "DELETE",
  path: string,
  options: RequestOptions = {},
): Promise<ApiResult<T>> {
  return request(method, path, { timeoutMillis: WRITE_MILLIS, ...options });
}

async function request<T>(method: string, path: string, options: RequestOptions): Promise<ApiResult<T>> {
  if (isOfOtherAgent(path)) {
    const text = `This page comes from an agent of another datacenter. Only the agents in ${datacenter} can answer this: open the web UI there.`;
    return { ok: false, error: { kind: "not-found", status: 0, reason: "", text } };
  }
  const target = withQuery(inDatacenter(inNamespace(path)), { cas: options.cas });
  const timeout = AbortSignal.timeout(options.timeoutMillis ?? READ_MILLIS);
  let response: Response;
  let text: string;
  try {
    response = await fetch(target, {
      method,
      headers: requestHeaders(options.token),
      body: encodeBody(options.body),
      signal: options.signal ? AbortSignal.any([timeout, options.signal]) : timeout,
      cache: "no-store",
      redirect: "error",
    });
    text = await response.text();
  } catch {
    return { ok: false, error: lostAnswer(method, timeout.aborted) };
  }
  if (!response.ok)
    return {
      ok: false,
      error: classifyError(method, response.status, response.headers.get("X-Weft-Reason") ?? "", text),
    };
  const body = parseBody(text, response.headers.get("Content-Type") ?? "");
  const data = CONSUL_FORMS.test(path) && /"(\w*Namespace|SourceNS)"/.test(text) ? withKeys(body) : body;
  // A failed check-and-set returns `false`. With `wait-for-proxies`, that value is nested in `Result`.
  const isRefused =
    data === false || (typeof data === "object" && data !== null && "Result" in data && data.Result === false);
  if (options.cas !== undefined && isRefused) {
    const message = "It was changed in the meantime.";
    return { ok: false, error: { kind: "conflict", status: 409, reason: "", text: message } };
  }
  return { ok: true, data: data as T, info: replyInfo(response.headers) };
}

/** Returns the authentication headers for an API request. */
export function requestHeaders(secret = token.value): Record<string, string> {
  return secret === "" ? {} : { "X-Consul-Token": secret };
}

function encodeBody(body: unknown): BodyInit | undefined {
  if (body instanceof Uint8Array) return body as Uint8Array<ArrayBuffer>;
  return body === undefined || typeof body === "string" ? body : JSON.stringify(body);
}

function parseBody(text: string, type: string): unknown {
  if (!type.includes("json")) return text;
  return text === "" ? null : (JSON.parse(text) as unknown);
}

function replyInfo(headers: Headers): ReplyInfo {
  const number = (name: string) => Number(headers.get(name) ?? 0) || 0;
  const hiddenRows = number("X-Weft-Filtered");
  return {
    index: number("X-Consul-Index"),
    isFiltered: hiddenRows > 0 || headers.get("X-Consul-Results-Filtered-By-ACLs") === "true",
    hiddenRows,
    hasLeader: headers.get("X-Consul-KnownLeader") !== "false",
    warnings: headers.get("X-Weft-Warnings") ?? "",
    applied: headers.get("X-Weft-Applied")?.split(/,\s*/) ?? [],
    nextToken: headers.get("X-Weft-NextToken") ?? "",
  };
}
