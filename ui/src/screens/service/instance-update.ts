/** In-place updates of the tags, metadata and weights of an instance. */

export interface InstanceValues {
  Tags: readonly string[];
  Meta: Readonly<Record<string, string>>;
  Weights: { Passing: number; Warning: number };
}

/** Body of `PUT /v1/agent/service/update/ID`. */
export interface InstanceUpdate {
  AddTags?: readonly string[];
  RemoveTags?: readonly string[];
  SetMeta?: Readonly<Record<string, string>>;
  RemoveMeta?: readonly string[];
  Weights?: Partial<InstanceValues["Weights"]>;
}

/** A check that adds its tag to the instance while it passes. */
export interface TagCheck {
  Tag: string;
  Type: string;
  Interval: string;
  /** `passing`, `warning`, `critical`, or `unknown` before the first result. */
  Status: string;
  Output: string;
}

/** Response of `GET /v1/agent/service/ID?sources`. */
export interface LocalInstance extends InstanceValues {
  ContentHash: string;
  /** Whether the catalog owns the tags, so that the agent cannot change them. */
  EnableTagOverride: boolean;
  /** Absent if the agent is of an older version. */
  Sources?: {
    /** The sum of all updates, or absent if the instance matches its definition. */
    Overlay?: InstanceUpdate;
    TagChecks: readonly TagCheck[];
    /** Set for a sidecar proxy that takes these fields from its service. */
    Inherited?: { ServiceID: string; Fields: readonly string[] };
  };
}

/** Returns the values that an update may change, which excludes the tags of tag checks. */
export function editableValues({ Tags, Meta, Weights, Sources }: LocalInstance): InstanceValues {
  return { Tags: Tags.filter((tag) => !Sources?.TagChecks.some((check) => check.Tag === tag)), Meta, Weights };
}

/** Returns the update that turns `before` into `after`. It has no fields if they are equal. */
export function updateBetween(before: InstanceValues, after: InstanceValues): InstanceUpdate {
  const changed = <T>(old: Readonly<Record<string, T>>, next: Readonly<Record<string, T>>) =>
    Object.fromEntries(Object.entries(next).filter(([key, value]) => old[key] !== value));
  const update = {
    AddTags: [...new Set(after.Tags)].filter((tag) => !before.Tags.includes(tag)),
    RemoveTags: [...new Set(before.Tags)].filter((tag) => !after.Tags.includes(tag)),
    SetMeta: changed(before.Meta, after.Meta),
    RemoveMeta: Object.keys(before.Meta).filter((key) => !Object.hasOwn(after.Meta, key)),
    Weights: changed(before.Weights, after.Weights),
  };
  return Object.fromEntries(Object.entries(update).filter(([, part]) => Object.keys(part).length > 0));
}

/** Returns the values after an update. */
export function withUpdate({ Tags, Meta, Weights }: InstanceValues, update: InstanceUpdate): InstanceValues {
  const { AddTags = [], RemoveTags = [], SetMeta, RemoveMeta = [] } = update;
  return {
    Tags: [...new Set([...Tags, ...AddTags])].filter((tag) => !RemoveTags.includes(tag)),
    Meta: Object.fromEntries(Object.entries({ ...Meta, ...SetMeta }).filter(([key]) => !RemoveMeta.includes(key))),
    Weights: { ...Weights, ...update.Weights },
  };
}

/** Describes an update as a list of phrases, such as `tag canary added`. */
export function updatePhrases({
  AddTags = [],
  RemoveTags = [],
  SetMeta = {},
  RemoveMeta = [],
  Weights,
}: InstanceUpdate): string[] {
  return [
    ...AddTags.map((tag) => `tag ${tag} added`),
    ...RemoveTags.map((tag) => `tag ${tag} removed`),
    ...Object.keys(SetMeta).map((key) => `metadata ${key} set`),
    ...RemoveMeta.map((key) => `metadata ${key} removed`),
    ...(Weights ? ["weights changed"] : []),
  ];
}

/** The text in the fields of the form. */
export interface InstanceFields {
  tags: readonly string[];
  meta: readonly (readonly [key: string, value: string])[];
  passing: string;
  warning: string;
}

export const fieldsOf = ({ Tags, Meta, Weights }: InstanceValues): InstanceFields => ({
  tags: Tags,
  meta: Object.entries(Meta),
  passing: String(Weights.Passing),
  warning: String(Weights.Warning),
});

/** Returns the values in the form without its blank rows, or a message if they are invalid. */
export function valuesOf({ tags, meta, passing, warning }: InstanceFields): InstanceValues | string {
  const pairs = meta.filter(([key, value]) => key + value !== "");
  const keys = pairs.map(([key]) => key);
  const repeated = keys.find((key, place) => keys.indexOf(key) !== place);
  if (keys.includes("")) return "Each metadata value needs a key.";
  if (repeated !== undefined) return `The metadata key ${repeated} appears twice.`;
  if (![passing, warning].every((weight) => /^\d+$/.test(weight))) return "Each weight must be a whole number.";
  return {
    Tags: tags.filter((tag) => tag !== ""),
    Meta: Object.fromEntries(pairs),
    Weights: { Passing: Number(passing), Warning: Number(warning) },
  };
}
