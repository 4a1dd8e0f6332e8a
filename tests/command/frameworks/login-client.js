// The client of login-server.js.

import { createAuthClient } from "better-auth/client";
import { jwtClient, organizationClient } from "better-auth/client/plugins";

export const authClient = createAuthClient({ plugins: [jwtClient(), organizationClient()] });
