// The record of a `select` that has loaded its rows with an earlier token, because the token function has failed.

/** @import { Credential } from "./tokens.js" */

/** The rows may belong to the wrong tenant, so the map reports the error and keeps asking for a token. It fires `change` for each new error. */
export class Fallback extends EventTarget {
  /** @type {unknown} Why the map lacks the token. It is `undefined` if no token is missing. */
  error;
  /** How often the map has waited to ask again, on all connections. */
  retries = 0;
  /** The number of calls of `select` that the missing token must serve. */
  #selects = 0;

  get isActive() {
    return this.error !== undefined;
  }

  /**
   * @param {number} selects
   * @param {unknown} error
   */
  begin(selects, error) {
    this.#selects = selects;
    // A listener may call `select` for each notification, so a further failure of `select` must not cause another.
    if (!this.isActive) {
      this.#report(error);
    }
  }

  /** @param {unknown} error Why a retry has failed. */
  noteFailure(error) {
    if (this.isActive) {
      this.#report(error);
    }
  }

  /** @param {Credential | undefined} credential The map has its rows. That ends the fallback, unless the credential is too old. */
  noteRows(credential) {
    if (this.isActive && credential?.token && credential.selects >= this.#selects) {
      this.retries = 0;
      this.#report(undefined);
    }
  }

  /** @param {unknown} error */
  #report(error) {
    this.error = error;
    this.dispatchEvent(new Event("change"));
  }
}
