// The confirmation dialog of a forced release.

import { call } from "./api.js";
import { $, setText } from "./dom.js";
import { visible } from "./format.js";

/** Opens the dialog for one grant. Later updates of the page do not change its token. */
export function confirmRelease({ key, token, owner }) {
  setText($("confirm-key"), visible(key));
  setText($("confirm-owner"), visible(owner));
  setText($("confirm-token"), token);
  setText($("confirm-error"), "");
  $("confirm-cancel").onclick = () => $("confirm").close();
  $("confirm-release").onclick = () => release(key, token);
  $("confirm").showModal();
}

async function release(key, token) {
  $("confirm-release").disabled = true;
  const { body, error } = await call("release", { key, token });
  $("confirm-release").disabled = false;
  if (!body) {
    setText($($("confirm").open ? "confirm-error" : "notice"), `The release of token ${token} was not confirmed: ${error}`);
    return;
  }
  $("confirm").close();
  $("title").focus();
  setText($("notice"), body.released ? `Released the lock with token ${token}.` : `Nothing was released: token ${token} no longer holds the key.`);
}
