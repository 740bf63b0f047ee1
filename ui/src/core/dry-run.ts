/** Requests that show what a write would change. */
import { write, type ApiResult, type RequestOptions } from "./api";

/** No record has this index, so servers of an older version, which ignore `dry-run`, write nothing either. */
const QUERY = "dry-run&cas=18446744073709551615";

/** What `method path` would change; nothing is written. */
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
