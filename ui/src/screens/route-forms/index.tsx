/** Forms for the timeouts, retries and traffic split of a service, on its routing tab. */
import { useState } from "preact/hooks";

import { Dialog } from "../../components/dialog";
import { LoadedData, MissingRightNote } from "../../components/loaded-data";
import { url } from "../../core/paths";
import { useResource, type Resource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import type { ConfigEntry } from "../config/config-entry";
import type { InstanceRow } from "../service/health";
import { RetryForm, SplitForm, TimeoutForm } from "./forms";
import type { ServiceRouting } from "./route-edits";
import "./route-forms.css";

const FORMS = { Timeouts: TimeoutForm, Retries: RetryForm, "Traffic split": SplitForm };
type FormTitle = keyof typeof FORMS;

interface RouteFormsProps {
  name: string;
  protocol: string;
  chain: ServiceRouting["chain"];
  rows: readonly InstanceRow[];
}

/** Shows the buttons that open the forms, or the reason why the forms cannot be used. */
export function RouteForms(props: RouteFormsProps) {
  const { name, protocol } = props;
  const [open, setOpen] = useState<FormTitle>();
  const missing = useMissingRight("service:write", name);
  return (
    <>
      <p class="buttons">
        {!["http", "http2", "grpc"].includes(protocol) ? (
          <span class="soft route-form-protocol">
            Request timeouts, retries and traffic splits need the protocol http, http2 or grpc, but {name} uses{" "}
            {protocol}. <a href={link`config/service-defaults/${name}`}>Set the protocol…</a>
          </span>
        ) : missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          (Object.keys(FORMS) as FormTitle[]).map((title) => (
            <button key={title} type="button" class="button" onClick={() => setOpen(title)}>
              {title}…
            </button>
          ))
        )}
        <a href={link`routing-config/${name}`}>All routing entries</a>
      </p>
      {open && <FormDialog {...props} title={open} onClose={() => setOpen(undefined)} />}
    </>
  );
}

const useEntry = (kind: string, name: string): Resource<ConfigEntry> =>
  useResource<ConfigEntry>(url`/v1/config/${kind}/${name}`, ["config"]);

function FormDialog({
  name,
  chain,
  rows,
  title,
  onClose,
}: RouteFormsProps & { title: FormTitle; onClose: () => void }) {
  const router = useEntry("service-router", name);
  const splitter = useEntry("service-splitter", name);
  const resolver = useEntry("service-resolver", name);
  const defaults = useEntry("service-defaults", name);
  const proxyDefaults = useEntry("proxy-defaults", "global");
  const resources = [router, splitter, resolver, defaults, proxyDefaults];
  // An entry that does not exist is not an error, because the form creates it.
  const unread = resources.find(({ data, error }) => !data && error?.kind !== "not-found");
  const routing: ServiceRouting = {
    name,
    chain,
    router: router.data,
    splitter: splitter.data,
    resolver: resolver.data,
    defaults: defaults.data,
    proxyDefaults: proxyDefaults.data,
    versions: [...new Set(rows.flatMap(({ service }) => service.Meta.version ?? []))].sort(),
  };
  const [edits, setEdits] = useState({});
  const Form = FORMS[title];
  return (
    <Dialog title={`${title} of ${name}`} isPanel onClose={onClose}>
      {unread ? (
        <LoadedData of={unread}>{() => null}</LoadedData>
      ) : (
        <Form
          routing={routing}
          rows={rows}
          edits={edits}
          setEdits={setEdits}
          reload={() => resources.forEach((resource) => resource.reload())}
          onClose={onClose}
        />
      )}
    </Dialog>
  );
}
