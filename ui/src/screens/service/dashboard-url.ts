import { splitKey } from "../../core/service-name";

/**
 * Expands a URL template from `ui_config.dashboard_url_templates`. Returns `undefined` unless the template is an
 * HTTP(S) URL or starts with a slash.
 */
export function dashboardUrl(template: string | undefined, service: string, datacenter: string): string | undefined {
  if (!template || !/^(https?:)?\//.test(template)) return undefined;
  const { name, namespace } = splitKey(service);
  const values: Record<string, string> = {
    "Service.Name": name,
    "Service.Namespace": namespace,
    "Service.Partition": "default",
    Datacenter: datacenter,
  };
  return template.replace(/\{\{\s*([\w.]+)\s*\}\}/g, (_, name: string) => encodeURIComponent(values[name] ?? ""));
}
