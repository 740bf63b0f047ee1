import { Page } from "../../components/page";
import { address, link } from "../../core/router";
import type { ScreenDefinition } from "../screen";
import { FolderList, FolderPanel } from "./folder";
import { KeyPanel } from "./key-panel";
import { encodeName, nameText, placeOf } from "./key-name";
import { NewKey } from "./new-key";
import "./kv.css";

function KeyScreen() {
  const { folder, key, isNew } = placeOf(address.value.path.slice("kv/".length));
  const isOpen = isNew === true || key !== undefined;
  return (
    <Page
      title={isNew ? "New key" : nameText(key ?? folder) || "Key/Value"}
      facts={[(isOpen || folder !== "") && <FolderTrail key="trail" folder={folder} />]}
      actions={
        !isNew && (
          <a
            class="button"
            href={link`kv/${folder === "" ? { encoded: "create" } : encodeName(folder.slice(0, -1), "/create")}`}
          >
            New key
          </a>
        )
      }
    >
      <div class={isOpen ? "kv-parts kv-open" : "kv-parts"}>
        <FolderList key={folder} folder={folder} chosen={key} />
        <div class="kv-panel">
          {isNew ? (
            <NewKey key={folder} folder={folder} />
          ) : key === undefined ? (
            <FolderPanel key={folder} folder={folder} />
          ) : (
            <KeyPanel key={key} name={key} />
          )}
        </div>
      </div>
    </Page>
  );
}

/** Shows breadcrumb links to the folder and its ancestors. */
function FolderTrail({ folder }: { folder: string }) {
  const parts = folder.split("/").slice(0, -1);
  return (
    <nav class="kv-trail" aria-label="Folders">
      <a href={link`kv`}>Key/Value</a>
      {parts.map((part, index) => (
        <span key={index}>
          {" / "}
          <a href={link`kv/${encodeName(`${parts.slice(0, index + 1).join("/")}/`)}`}>
            {nameText(part) || "(no name)"}
          </a>
        </span>
      ))}
    </nav>
  );
}

export const keyScreens: ScreenDefinition[] = [{ path: "kv/*key", component: KeyScreen }];
