// The confirmation dialog of a forced release.

/** @import { Result } from "../types.js" */

import { call } from "./api.js";
import { $, byId, setText } from "./dom.js";
import { visible } from "./format.js";

export const dialog = byId("confirm", HTMLDialogElement);
const button = byId("confirm-release", HTMLButtonElement);

/** Opens the dialog for one grant. Later updates of the page do not change its token. @param {DOMStringMap} grant */
export function confirmRelease({ key = "", token = "", owner = "" }) {
  setText($("confirm-key"), visible(key));
  setText($("confirm-owner"), visible(owner));
  setText($("confirm-token"), token);
  setText($("confirm-error"), "");
  $("confirm-cancel").onclick = () => dialog.close();
  button.onclick = () => release(key, token);
  dialog.showModal();
}

/** @param {string} key @param {string} token */
async function release(key, token) {
  button.disabled = true;
  /** @type {Result<{ released: boolean }>} */
  const { body, error } = await call("release", { request: { key, token } });
  button.disabled = false;
  if (!body) {
    setText($(dialog.open ? "confirm-error" : "notice"), `The release of token ${token} was not confirmed: ${error}`);
    return;
  }
  dialog.close();
  $("title").focus();
  setText($("notice"), body.released ? `Released the lock with token ${token}.` : `Nothing was released: token ${token} no longer holds the key.`);
}
