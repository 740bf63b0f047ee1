/**
 * Defines all screens and the navigation menu. Each subfolder implements one screen and exports its routes, so
 * adding a route to a screen needs no change here.
 */
import { OidcCallback } from "../shell/oidc-login";
import { aclScreens } from "./acl";
import { certificateScreens } from "./certificates";
import { changeScreens } from "./changes";
import { configScreens } from "./config";
import { diagnosticScreens } from "./diagnostics";
import { galleryScreens } from "./gallery";
import { intentionScreens } from "./intentions";
import { keyScreens } from "./kv";
import { namespaceScreens } from "./namespaces";
import { nodeScreens } from "./node";
import { nodeListScreens } from "./nodes";
import { overviewScreens } from "./overview";
import { peerScreens } from "./peers";
import { proxyScreens } from "./proxies";
import { refusalScreens } from "./refusals";
import type { ScreenDefinition } from "./screen";
import { serviceScreens } from "./service";
import { serviceListScreens } from "./services";
import { sessionScreens } from "./sessions";
import { trafficScreens } from "./traffic";

export const screens: readonly ScreenDefinition[] = [
  ...overviewScreens,
  ...trafficScreens,
  ...refusalScreens,
  ...changeScreens,
  ...serviceListScreens,
  ...serviceScreens,
  ...nodeListScreens,
  ...nodeScreens,
  ...keyScreens,
  ...sessionScreens,
  ...intentionScreens,
  ...configScreens,
  ...namespaceScreens,
  ...aclScreens,
  ...proxyScreens,
  ...certificateScreens,
  ...peerScreens,
  ...diagnosticScreens,
  { path: "oidc/callback", component: OidcCallback },
  ...(import.meta.env.DEV ? galleryScreens : []),
];

interface NavigationEntry {
  title: string;
  /** Link target. The entry is highlighted when the first segment of the current path matches `path` or `also`. */
  path: string;
  also?: string;
}

export const navigation: readonly (readonly NavigationEntry[])[] = [
  [
    { title: "Overview", path: "overview" },
    { title: "Traffic", path: "traffic" },
    { title: "Refusals", path: "refusals" },
    { title: "Changes", path: "changes" },
  ],
  [
    { title: "Services", path: "services" },
    { title: "Nodes", path: "nodes" },
    { title: "Key/Value", path: "kv" },
    { title: "Sessions", path: "sessions" },
  ],
  [
    { title: "Intentions", path: "intentions" },
    { title: "Config entries", path: "config", also: "routing-config" },
    { title: "Namespaces", path: "namespaces" },
    { title: "ACL", path: "acls" },
  ],
  [
    { title: "Proxies", path: "proxies" },
    { title: "Certificates", path: "certificates" },
    { title: "Peers", path: "peers" },
    { title: "Diagnostics", path: "diagnostics" },
  ],
];
