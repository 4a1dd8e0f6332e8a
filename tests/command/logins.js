// Stand-ins for the login libraries of docs/browser/providers.md. Each names the version whose source it follows.

const loaded = Promise.withResolvers();

/** The state behind all stand-ins, which the tests change. */
const login = {
  /** The token that the provider would issue now. A visitor has none. */
  issued: null,
  /** The token in the library's cache. */
  cached: null,
  isDown: false,
  isLoaded: false,
  requests: 0,
  finishLoading() {
    login.isLoaded = true;
    loaded.resolve();
  },
};

const hasUser = () => login.isLoaded && login.issued !== null;
const claimsOf = (jwt) => JSON.parse(atob(jwt.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));

async function getToken(skipCache) {
  await loaded.promise;
  if (skipCache || !login.cached) {
    login.requests++;
    if (login.isDown) throw new Error("status 503");
    login.cached = login.issued;
  }
  return login.cached;
}

// @supabase/auth-js 2.109.0 returns its errors.
async function supabaseSession(isRefresh) {
  await loaded.promise;
  if (!hasUser()) return { data: { session: null }, error: isRefresh ? { name: "AuthSessionMissingError" } : null };
  return getToken(isRefresh).then(
    (access_token) => ({ data: { session: { access_token } }, error: null }),
    (error) => ({ data: { session: null }, error }),
  );
}
const supabase = { auth: { getSession: () => supabaseSession(false), refreshSession: () => supabaseSession(true) } };

// @auth0/auth0-spa-js 2.28.3 knows the user from her first token on, also after her session has ended.
const auth0 = {
  isAuthenticated: async () => Boolean(login.hasIdToken),
  logout: async () => (login.hasIdToken = false),
  async checkSession(options) {
    if (login.issued) await auth0.getTokenSilently(options).catch(() => {});
  },
  async getTokenSilently({ cacheMode }) {
    const jwt = await getToken(cacheMode === "off");
    if (!jwt) {
      const error = login.refusal ?? "login_required";
      if (error === "login_required") await auth0.logout();
      throw Object.assign(new Error(error), { error });
    }
    login.hasIdToken = true;
    return jwt;
  },
};

// @clerk/clerk-js 6.47.0
const clerk = {
  load: () => loaded.promise,
  get session() {
    return hasUser() ? { getToken: ({ skipCache }) => getToken(skipCache) } : null;
  },
};

// @firebase/auth 1.13.6 keeps its cached token when it reloads the user.
const auth = {
  authStateReady: () => loaded.promise,
  get currentUser() {
    if (!hasUser()) return null;
    return {
      emailVerified: claimsOf(login.issued).email_verified,
      getIdToken: getToken,
      getIdTokenResult: async () => ({ claims: claimsOf(await getToken(false)) }),
    };
  },
};

// keycloak-js 26.2.5
const keycloak = {
  init: () => loaded.promise,
  get authenticated() {
    return hasUser();
  },
  async updateToken(seconds) {
    if (!hasUser()) throw new Error("Unable to update token, no refresh token available.");
    keycloak.token = await getToken(seconds === -1);
  },
};

// @aws-amplify/auth 6.21.2, with an identity pool that allows guests.
async function fetchAuthSession({ forceRefresh }) {
  await loaded.promise;
  if (!hasUser()) {
    // The library downloads AWS credentials for a guest, and keeps them for 50 minutes.
    if (!login.hasGuestCredentials) login.requests++;
    login.hasGuestCredentials = true;
    return {};
  }
  const jwt = await getToken(forceRefresh);
  return { tokens: { idToken: { toString: () => jwt } } };
}

async function getCurrentUser() {
  await loaded.promise;
  if (!hasUser()) throw Object.assign(new Error("User needs to be authenticated to call this API."), { name: "UserUnAuthenticatedException" });
  return { userId: claimsOf(await getToken(false)).sub };
}

// better-auth 1.7.30 has no cache of tokens, and returns HTTP errors. test_public_page.py has the real library.
const jwtClient = () => ({});

function createAuthClient({ fetchOptions }) {
  async function request(respond) {
    const response = await getToken(true).then(respond, () => ({ data: null, error: { status: 503 } }));
    if (!response.error) fetchOptions.onSuccess(response);
    return response;
  }
  login.signIn = () => fetchOptions.onSuccess({ data: { user: {} } });
  return {
    token: () => request((token) => (token ? { data: { token }, error: null } : { data: null, error: { status: 401 } })),
    getSession: () => request((token) => ({ data: token && { session: {}, user: {} }, error: null })),
  };
}
