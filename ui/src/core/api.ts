/**
 * Requests to the agent's HTTP API.
 *
 * Errors are values, not exceptions, so that each caller decides what they mean. Use `useResource` for data that is shown,
 * and {@link write} for changes.
 */
import { withKeys } from "./service-name";
import { inNamespace } from "./namespace";
import { classifyError, lostAnswer, type ApiError } from "./api-error";
import { datacenter, inDatacenter, isOfOtherAgent } from "./datacenter";
import { withQuery } from "./paths";
import { token } from "./session";

export interface ReplyInfo {
  /** Catalog index of the answer; 0: none. */
  index: number;
  /** Rows are missing that the token may not read. */
  isFiltered: boolean;
  /** Their number; 0: unknown. */
  hiddenRows: number;
  /** False: no leader is known, so this is what the agent has seen last. */
  hasLeader: boolean;
  /** Settings without effect in what was written. */
  warnings: string;
}

export type ApiResult<T> = { ok: true; data: T; info: ReplyInfo } | { ok: false; error: ApiError };

export interface RequestOptions {
  /** Text is sent as it is, everything else as JSON. */
  body?: unknown;
  timeoutMillis?: number;
  signal?: AbortSignal;
  /** Another token than that of this tab. */
  token?: string;
  /** Catalog index that the record still has to have; another one is an error of the kind `conflict`. */
  cas?: number;
}

/** Answers that have a namespace beside each name. */
const CONSUL_FORMS = /^\/v1\/(internal\/ui|health|config|connect\/intentions)\b/;

const READ_MILLIS = 30_000;
/** Writes may wait for a new leader. */
const WRITE_MILLIS = 60_000;

/** Reads: `await read<CatalogNode[]>("/v1/catalog/nodes")`. */
export function read<T>(path: string, options: RequestOptions = {}): Promise<ApiResult<T>> {
  return request("GET", path, { timeoutMillis: READ_MILLIS, ...options });
}

/** Changes something. The error kind `unknown-outcome` means: it is perhaps done; look again before you repeat it. */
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
      body: bodyText(options.body),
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
  // With `wait-for-proxies`, the usual answer is a part of this one.
  const isRefused =
    data === false || (typeof data === "object" && data !== null && "Result" in data && data.Result === false);
  if (options.cas !== undefined && isRefused) {
    const message = "It was changed in the meantime.";
    return { ok: false, error: { kind: "conflict", status: 409, reason: "", text: message } };
  }
  return { ok: true, data: data as T, info: replyInfo(response.headers) };
}

/** Headers of all requests. */
export function requestHeaders(secret = token.value): Record<string, string> {
  return secret === "" ? {} : { "X-Consul-Token": secret };
}

function bodyText(body: unknown): string | undefined {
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
  };
}
