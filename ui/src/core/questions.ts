/** State of confirmation dialogs and notices. `QuestionDialog` and `NoticeRegion` render it. */
import { signal } from "@preact/signals";

/** The content of a yes/no confirmation dialog. */
export interface UserQuestion {
  /** The question, such as "Delete 12 keys?". */
  title: string;
  /** Describes the consequences of confirming. */
  text?: string;
  /** Label of the confirm button. Use a verb, such as "Delete". */
  yes: string;
  no?: string;
  /** Whether the action is irreversible. */
  isDangerous?: boolean;
  /** Text that the user must type to enable the confirm button. */
  typed?: string;
  /** A checkbox, which is initially cleared. */
  option?: { label: string; onInput: (isChecked: boolean) => void };
}

interface OpenQuestion extends UserQuestion {
  answer: (isYes: boolean) => void;
}

export const openQuestion = signal<OpenQuestion | undefined>(undefined);

/**
 * Opens a confirmation dialog and resolves to true if the user confirms.
 *
 * `if (await ask({ title: "Delete app/limits?", yes: "Delete", isDangerous: true })) …`
 */
export function ask(question: UserQuestion): Promise<boolean> {
  openQuestion.value?.answer(false);
  return new Promise((resolve) => {
    const answer = (isYes: boolean) => {
      openQuestion.value = undefined;
      resolve(isYes);
    };
    openQuestion.value = { ...question, answer };
  });
}

/** A short message that is dismissed automatically, unless it reports a problem. */
export interface UserNotice {
  id: number;
  text: string;
  isProblem: boolean;
}

const NOTICES_MAX = 4;
const NOTICE_MILLIS = 8_000;

export const notices = signal<readonly UserNotice[]>([]);
let nextId = 1;

/** Shows a notice, such as "Saved. Applied to 6 of 6 proxies in 0.4 s." */
export function notify(text: string, isProblem = false): void {
  const id = nextId++;
  notices.value = [...notices.value, { id, text, isProblem }].slice(-NOTICES_MAX);
  if (!isProblem) setTimeout(() => dismiss(id), NOTICE_MILLIS);
}

export function dismiss(id: number): void {
  notices.value = notices.value.filter((notice) => notice.id !== id);
}

/**
 * Text announced only to screen readers, such as a new problem. The shell renders it in an `aria-live="polite"`
 * region.
 */
export const announcement = signal("");
