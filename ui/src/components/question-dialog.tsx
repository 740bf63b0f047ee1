import { useState } from "preact/hooks";

import { announcement, dismiss, notices, openQuestion } from "../core/questions";
import { Dialog } from "./dialog";
import { TextField } from "./field";

/** Renders the confirmation dialog that `ask` opens. */
export function QuestionDialog() {
  const question = openQuestion.value;
  return question && <OpenQuestionDialog key={question.title} />;
}

function OpenQuestionDialog() {
  const question = openQuestion.value;
  const [typed, setTyped] = useState("");
  if (!question) return null;
  const isReady = question.typed === undefined || typed === question.typed;
  return (
    <Dialog title={question.title} onClose={() => question.answer(false)}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          if (isReady) question.answer(true);
        }}
      >
        {question.text && <p>{question.text}</p>}
        {question.option && (
          <label class="check">
            <input type="checkbox" onInput={(event) => question.option?.onInput(event.currentTarget.checked)} />
            {question.option.label}
          </label>
        )}
        {question.typed !== undefined && (
          <TextField label={`Type ${question.typed} to confirm`} value={typed} onInput={setTyped} />
        )}
        <p class="buttons">
          <button
            type="submit"
            class={question.isDangerous ? "button danger" : "button primary"}
            autofocus={!question.isDangerous}
            disabled={!isReady}
          >
            {question.yes}
          </button>
          <button type="button" class="button" autofocus={question.isDangerous} onClick={() => question.answer(false)}>
            {question.no ?? "Cancel"}
          </button>
        </p>
      </form>
    </Dialog>
  );
}

/** Renders the notices created by `notify`, and the live region for screen reader announcements. */
export function NoticeRegion() {
  return (
    <>
      <div class="notices" role="status">
        {notices.value.map((notice) => (
          <p key={notice.id} class={notice.isProblem ? "notice problem" : "notice"}>
            {notice.text}
            <button type="button" class="plain" onClick={() => dismiss(notice.id)} aria-label="Close this notice">
              ✕
            </button>
          </p>
        ))}
      </div>
      <p class="hidden" aria-live="polite">
        {announcement.value}
      </p>
    </>
  );
}
