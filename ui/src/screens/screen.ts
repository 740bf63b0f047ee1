import type { ComponentType } from "preact";

import type { PathParameters } from "../core/paths";

export interface ScreenProps {
  /** Decoded values of the named path parameters. */
  parameters: PathParameters;
}

/** A screen and its URL pattern, relative to the datacenter path. */
export interface ScreenDefinition {
  /** Pattern for `matchPath`, such as `services/:name/:tab?`. The first matching screen is used. */
  path: string;
  component: ComponentType<ScreenProps>;
}
