/** The secret of a newly created token. The agent never returns it again. */
import { signal } from "@preact/signals";

import { token } from "../../core/session";

interface NewSecret {
  accessor: string;
  secret: string;
}

/** Holds the secret until the user confirms that it is saved, even if the user navigates to other screens. */
export const newSecret = signal<NewSecret | undefined>(undefined);
token.subscribe(() => (newSecret.value = undefined));
