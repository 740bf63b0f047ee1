/** Dry-run requests, which preview the effect of a write. */
import { write, type ApiResult, type RequestOptions } from "./api";

/** Older servers ignore `dry-run`. The `cas` index matches no record, which prevents them from applying the write. */
const QUERY = "dry-run&cas=18446744073709551615";

/** Returns what the request would change, without writing anything. */
export async function planWrite<T>(
  method: "PUT" | "DELETE",
  path: string,
  options: RequestOptions,
): Promise<ApiResult<T>> {
  const result = await write<T | false>(method, `${path}?${QUERY}`, options);
  if (!result.ok) return result;
  const { data, info } = result;
  if (data !== false) return { ok: true, data, info };
  const text = "The servers are of an older version, which cannot show what would change.";
  return { ok: false, error: { kind: "failed", status: 200, reason: "", text } };
}
