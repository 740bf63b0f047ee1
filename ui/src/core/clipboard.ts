/**
 * Copies text to the clipboard; false: the browser refuses it.
 *
 * Only pages with HTTPS, or on this machine, have `navigator.clipboard`. On others, a text field with the selected text is
 * copied. It stands beside `control`, because nothing outside of an open dialog can be selected.
 */
export async function copyText(text: string, control: HTMLElement): Promise<boolean> {
  if (window.isSecureContext) {
    const isCopied = await navigator.clipboard.writeText(text).then(
      () => true,
      () => false,
    );
    if (isCopied) return true;
  }
  const field = document.createElement("textarea");
  field.value = text;
  field.readOnly = true;
  Object.assign(field.style, { position: "fixed", opacity: "0" });
  control.after(field);
  field.select();
  // eslint-disable-next-line @typescript-eslint/no-deprecated -- there is no other way without HTTPS
  const isCopied = document.execCommand("copy");
  field.remove();
  control.focus();
  return isCopied;
}
