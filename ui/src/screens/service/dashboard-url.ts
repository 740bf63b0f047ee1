import { splitKey } from "../../core/service-name";

/** Fills the names into a URL template of `ui_config.dashboard_url_templates`. Only web pages are linked. */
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
