/**
 * The current address, and moving to another one.
 *
 * Links are ordinary `<a href={link`services/${name}`}>`: clicks on them are handled here. Inside an element with
 * `data-stay`, such as tabs, a click keeps the focus where it is; otherwise it moves to the new screen's heading.
 */
import { computed, signal } from "@preact/signals";
import { useEffect } from "preact/hooks";

import { DEFAULT_NAMESPACE } from "./service-name";
import { datacenter } from "./datacenter";
import { ask } from "./questions";
import { parseAddress, url, type PageAddress } from "./paths";
import { settings } from "./settings";

const { contentPath, datacenter: own } = settings;

/** The address that is shown. */
export const address = signal<PageAddress>(
  typeof window === "undefined"
    ? { datacenter, namespace: DEFAULT_NAMESPACE, path: "overview", query: new URLSearchParams() }
    : parseAddress(contentPath, own, window.location),
);

/** The namespace that lists show; `*`: all. */
export const namespace = computed(() => address.value.namespace);

/** Whether the screen's heading gets the focus as soon as it is drawn. */
let wantsHeadingFocus = false;

/** Address of a screen in this datacenter; inserted values are encoded: link`services/${name}?filter=${text}`. */
export function link(texts: TemplateStringsArray, ...values: Parameters<typeof url>[1][]): string {
  return linkToPath(url(texts, ...values));
}

/** Address of a path that is already encoded, in this datacenter and namespace or other ones. */
export function linkToPath(path: string, to = datacenter, within = namespace.value): string {
  return `${contentPath}${within === DEFAULT_NAMESPACE ? "" : url`~${within}/`}${encodeURIComponent(to)}/${path}`;
}

interface NavigationOptions {
  /** Replaces the current entry of the browser's history. */
  replaces?: boolean;
  /** Leaves the focus where it is. */
  keepsFocus?: boolean;
}

/** Shows another address. With unsaved text, the user has to confirm it; the result is false if the user stays. */
export async function navigate(href: string, options: NavigationOptions = {}): Promise<boolean> {
  const target = new URL(href, window.location.href);
  if (target.pathname !== window.location.pathname && !(await mayLeave())) return false;
  if (parseAddress(contentPath, own, target).datacenter !== datacenter) {
    window.location.assign(target);
    return true;
  }
  window.history[options.replaces ? "replaceState" : "pushState"](null, "", target);
  show(options.keepsFocus ?? false);
  return true;
}

function show(keepsFocus: boolean): void {
  const previous = address.value;
  const next = parseAddress(contentPath, own, window.location);
  if (next.path !== previous.path && !keepsFocus) {
    wantsHeadingFocus = true;
    window.scrollTo(0, 0);
  }
  address.value = next;
}

/** Focuses the heading if a navigation has requested it; headings call it when they appear. */
export function focusHeading(heading: HTMLElement | null): void {
  if (!wantsHeadingFocus || !heading) return;
  wantsHeadingFocus = false;
  heading.focus({ preventScroll: true });
}

/** A query parameter of the address, and a function that sets it without a new entry in the browser's history. */
export function useParameter(name: string, initial = ""): [string, (value: string) => void] {
  return [address.value.query.get(name) ?? initial, (value) => setParameter(name, value === initial ? "" : value)];
}

/** Sets a query parameter of the address; an empty value removes it. */
export function setParameter(name: string, value: string): void {
  const target = new URL(window.location.href);
  if (value === "") target.searchParams.delete(name);
  else target.searchParams.set(name, value);
  window.history.replaceState(null, "", target);
  address.value = { ...address.value, query: target.searchParams };
}

/** Texts that have not been saved; each entry is one editor. */
const unsaved = new Set<symbol>();

/** Requires a confirmation before the user leaves a screen with unsaved text. */
export function useUnsavedText(isUnsaved: boolean): void {
  useEffect(() => {
    if (!isUnsaved) return;
    const editor = Symbol();
    unsaved.add(editor);
    return () => void unsaved.delete(editor);
  }, [isUnsaved]);
}

async function mayLeave(): Promise<boolean> {
  if (unsaved.size === 0) return true;
  const leaves = await ask({
    title: "Leave without saving?",
    text: "Your changes are not saved yet.",
    yes: "Leave",
    no: "Stay",
    isDangerous: true,
  });
  if (leaves) unsaved.clear();
  return leaves;
}

/** Starts to follow clicks on links and the browser's buttons. */
export function startRouter(): void {
  const here = new URL(window.location.href);
  const first = address.value;
  // A token in an address would be in histories and logs: it is removed, not used.
  const hadToken = here.searchParams.has("token");
  here.searchParams.delete("token");
  first.query.delete("token");
  if (first.path === "" || here.hash.startsWith("#/")) {
    const path = first.path === "" ? "overview" : first.path;
    const query = first.query.toString();
    window.history.replaceState(
      null,
      "",
      `${linkToPath(path, first.datacenter, first.namespace)}${query && `?${query}`}`,
    );
  } else if (hadToken) {
    window.history.replaceState(null, "", here);
  }
  address.value = parseAddress(contentPath, own, window.location);

  document.addEventListener("click", onClick);
  let shown = window.location.href;
  window.addEventListener("popstate", () => {
    const wanted = window.location.href;
    if (unsaved.size > 0) {
      window.history.pushState(null, "", shown);
      void navigate(wanted);
      return;
    }
    show(false);
  });
  address.subscribe(() => (shown = window.location.href));
  window.addEventListener("beforeunload", (event) => {
    if (unsaved.size > 0) event.preventDefault();
  });
}

function onClick(event: MouseEvent): void {
  const anchor = event.target instanceof Element ? event.target.closest("a") : null;
  const isOrdinary = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!anchor || !isOrdinary || event.defaultPrevented || anchor.hasAttribute("download")) return;
  // Links in pictures have an animated `href`.
  const href = anchor.getAttribute("href") ?? "";
  const target = new URL(href, window.location.href);
  if (anchor.getAttribute("target") || href.startsWith("#") || target.origin !== window.location.origin) return;
  if (!target.pathname.startsWith(contentPath)) return;
  event.preventDefault();
  void navigate(target.href, { keepsFocus: anchor.closest("[data-stay]") !== null });
}
