/** State of the sign-in dialog, which any component can open. `shell/sign-in-dialog.tsx` renders the dialog. */
import { signal } from "@preact/signals";

export const isSignInOpen = signal(false);

export const openSignIn = (): void => void (isSignInOpen.value = true);
