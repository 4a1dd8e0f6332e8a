// The clients of login-server.js.

export { createAuthClient as vanilla } from "better-auth/client";
export { jwtClient } from "better-auth/client/plugins";
export { createAuthClient as react } from "better-auth/react";
export { createAuthClient as svelte } from "better-auth/svelte";
export { createAuthClient as vue } from "better-auth/vue";
