"""Whose tokens `serve` accepts: key files, key URLs, issuers and audiences."""

import base64
import concurrent.futures
import itertools
import json
import subprocess
import textwrap
import time
import urllib.parse

import httpx
from browser import browser
from manual.pages import example
from processes import KVWATCH, LIMIT, eventually, free_port, is_listening
from provider import ISSUER, Provider, Proxy, base64url, jwks, key, openssl
from users import SECRET, UsersTest, bearer, claims_of, sign

PROVIDERS = "docs/browser/providers.md"


def claims(**others):
    return claims_of(1) | {"iss": ISSUER} | others


def wrap(word, width):
    """Wraps as `base64` does. A break after a random key's hyphen would leave a short line."""
    return textwrap.fill(word, width, break_on_hyphens=False)


class KeysTest(UsersTest):
    def setUp(self):
        super().setUp()
        self.commit(self.upsert(1, 1, "mine"))
        self.client = self.enterContext(httpx.Client(timeout=LIMIT, verify=False))

    def open(self, *flags, **options):
        self.server = self.serve(self.file, "--key", "todos=user_id", *flags, **options)

    def open_file(self, text, *flags):
        self.secret.write_text(text)
        self.open("--jwt-key-file", self.secret, *flags)

    def status(self, token):
        with self.client.stream("GET", f"{self.server.url}/v1/watch", headers=bearer(token)) as response:
            return response.status_code

    def refusal(self, *flags, **options):
        """Returns the message of a start that must fail."""
        server = self.start(KVWATCH, "serve", self.file, "--table", "todos", "--listen", 0, *flags, **options)
        eventually(lambda: server.process.poll() is not None or not server.lines.empty())
        self.assertTrue(server.lines.empty(), "the server has started")
        self.assertIn(server.wait(), [1, 2])
        return "".join(server.messages)

    def file_refusal(self, text):
        self.secret.write_text(text)
        return self.refusal("--jwt-key-file", self.secret)


class FileTest(KeysTest):
    def test_a_public_key_is_never_a_secret(self):
        def encoded(data):
            return base64.b64encode(data).decode()
        rsa = key("RSA-2048")
        der, modulus, jwk = encoded(rsa.der), rsa.modulus(), json.dumps(key().jwk(), separators=",:")
        for text in [
            der, f'"{der}"', f"NAME={der}", f"{SECRET}\nKEY_1{der}", rsa.der.hex(), f"KEY={encoded(rsa.pem.encode())}",
            f"'{jwk}'", json.dumps(jwk), encoded(jwk.encode()), urllib.parse.quote(jwk),
            base64url(modulus), encoded(b"\0" + modulus), f'"n":"{base64url(modulus)}",', wrap(base64url(modulus), 76),
            f"Modulus={modulus.hex().upper()}", modulus.hex(":"), str(int.from_bytes(modulus)),
            *[f"'{encoded(key(kind).der)}'" for kind in ["P-256", "P-521", "Ed25519", "RSA-1024"]],
            base64url(key().der[-65:]), sign({"role": "anon"}), "AIzaSy" + "x" * 33, "JWK=" + jwk.replace('"', ""),
            f"{SECRET}\n{wrap(base64url(modulus), 76)}", f"N={wrap(encoded(modulus), 76)}\n{SECRET}",
            f"{modulus.hex()}\n{base64url(modulus)}", f"{encoded(modulus)}\n{der}", base64url(key("RSA-1024").modulus()),
            wrap(modulus.hex().upper(), 64), f"{'x' * 33}\n{wrap(modulus.hex().upper(), 32)}\n{'x' * 40}",
        ]:
            with self.subTest(text[:20]):
                self.assertIn("looks like a public key", self.file_refusal(text))

    def test_a_possible_modulus_starts_with_a_warning(self):
        # No check can tell these moduli from random secrets without a small factor.
        short, long = key("RSA-1024").modulus(), key("RSA-2048").modulus()
        padded = base64.b64encode(long).decode()
        for place, lines in [
            ("line 1", [short.hex()]),
            ("line 1", [padded]),
            ("line 2", [SECRET, padded, "_" * 32]),
            ("lines 1 to 8", textwrap.wrap(long.hex(), 64)),
            ("lines 1 to 5", textwrap.wrap(padded, 76)),
        ]:
            self.open_file("\n".join(lines))
            self.server.says(f"keys: {len(lines)}\n.*warning: .*{place}.* resembles an RSA modulus")
            self.assertEqual({self.status(sign(claims(), line)) for line in lines}, {200})

    def test_a_rotation_to_a_possible_modulus_warns(self):
        self.open_file(SECRET)
        secret = key("RSA-1024").modulus().hex()
        self.secret.write_text(secret)
        self.assertEqual(self.status(sign(claims(), secret)), 200)
        self.server.says("read again, keys: 1\n.*warning: .*line 1 resembles an RSA modulus")

    def test_the_start_logs_the_number_of_keys(self):
        self.open_file(f"{SECRET}\n\n{SECRET}2\n")
        self.server.terminate()
        log = "".join(self.server.messages)
        self.assertIn("keys: 2\n", log)
        self.assertNotIn("modulus", log)

    def test_a_wrapped_secret_gets_a_working_remedy(self):
        message = self.file_refusal("\n" + openssl("rand", "-base64", "64").decode())
        self.assertIn("line 3 is too short", message)
        subprocess.run(message.split("`")[1], shell=True, check=True, cwd=self.directory)
        secret = (self.directory / "secret").read_text()
        self.assertEqual(len(base64.b64decode(secret)), 64)
        self.open_file(secret)
        self.assertEqual(self.status(sign(claims(), secret)), 200)

    def test_a_jwk_keeps_a_refused_secret(self):
        secret = base64url(b"\0" + key("RSA-2048").modulus())
        self.assertRegex(self.file_refusal(f"\n{SECRET}\n{secret}"), 'line 3 .*"oct"')
        self.open_file(json.dumps({"kty": "oct", "k": base64url(secret.encode())}))
        self.assertEqual(self.status(sign(claims(), secret)), 200)

    def test_empty_lines_keep_a_refused_list(self):
        secrets = textwrap.wrap(key("RSA-2048").modulus().hex().upper(), 64)
        self.assertIn("empty lines", self.file_refusal("\n".join(secrets)))
        self.open_file("\n\n".join(secrets))
        self.assertEqual(self.status(sign(claims(), secrets[0])), 200)

    def test_unusable_keys_need_a_usable_one(self):
        weak, other = key("RSA-1024"), key("P-521")
        for reason, text in [
            ("1024 bits", weak.pem),
            ("P-256", other.pem),
            ("1024 bits", json.dumps(jwks(weak, other))),
            ("not for signatures", json.dumps(key().jwk(use="enc"))),
            ("not for signatures", json.dumps(key().jwk(key_ops=["deriveKey"]))),
            ("`alg`", json.dumps(key("RSA-2048").jwk(alg="HS256"))),
            ("only public keys", json.dumps(key().jwk(d="AQAB"))),
            ("32 bytes", json.dumps({"kty": "oct", "k": SECRET})),
        ]:
            self.assertIn(reason, self.file_refusal(text))
        pkcs1 = openssl("rsa", "-RSAPublicKey_out", input=key("RSA-2048").private).decode()
        self.open_file(weak.pem + other.pem + textwrap.indent(pkcs1, "  ") + key("P-384").pem.replace("\n", " "))
        self.server.says("keys: 2, and others are skipped")
        self.assertEqual([self.status(key(kind).sign(claims())) for kind in ["RSA-2048", "P-384", "RSA-1024"]], [200, 200, 401])

    def test_each_key_of_a_jwks_fixes_its_algorithm(self):
        rsa, algorithms = key("RSA-2048"), ["RS384", "RS512", "PS256", "PS384", "PS512"]
        plain = [rsa, key(), key("P-384"), key("Ed25519")]
        self.open_file(json.dumps({"keys": [{"kty": "new"}, *jwks(*plain)["keys"], *[rsa.jwk(alg=it, kid=it) for it in algorithms]]}))
        valid = [*[it.sign(claims()) for it in plain], *[rsa.sign(claims(), alg=it, kid=it) for it in algorithms], rsa.sign(claims(), kid=None)]
        self.assertEqual([self.status(it) for it in valid], [200] * len(valid))
        stranger = key(name="next")
        invalid = [
            rsa.sign(claims(), alg="PS256"), rsa.sign(claims(), kid="RS512"), rsa.sign(claims(), crit=["b64"]),
            sign(claims(), rsa.jwk()["n"]), stranger.sign(claims(), kid=key().id, jwk=stranger.jwk()),
        ]
        self.assertEqual([self.status(it) for it in invalid], [401] * len(invalid))

    def test_no_future_start_is_valid_now(self):
        self.open_file(SECRET)
        starts = [0, time.time() + 30, 1e20, 2**64, 1e308, None]
        self.assertEqual([self.status(sign(claims(nbf=it))) for it in starts], [200, 200, 401, 401, 401, 401])

    def test_issuer_and_audience_must_match(self):
        self.open_file(SECRET, "--jwt-issuer", ISSUER, "--jwt-audience", "shop", "--jwt-audience", "admin")
        for status, others in [
            *[(200, it) for it in [{"aud": "shop"}, {"aud": ["account", "admin"]}, {"azp": "shop"}]],
            *[(401, it) for it in [{"aud": "account", "azp": "shop"}, {}, {"aud": "kvwatch"}, {"aud": [], "azp": "shop"}]],
            *[(401, {"aud": "shop", "iss": it}) for it in [ISSUER[:-1], None, [ISSUER]]],
        ]:
            self.assertEqual(self.status(sign(claims(**others))), status, others)
        self.server.says('"account": --jwt-audience has ."shop", "admin"')
        self.server.says(f'"{ISSUER[:-1]}": --jwt-issuer has ."{ISSUER}"')

    def test_the_login_counts_only_on_its_page(self):
        application, token = self.enterContext(Provider("a page")), self.directory / "token"
        token.write_text("operator")
        self.open_file(SECRET, "--token-file", token, "--allow-origin", application.url)
        def fetch(path, **options):
            return browser().execute_async_script("""
                const [url, options, done] = arguments;
                fetch(url, { credentials: "include", ...options }).then((it) => it.body.cancel().then(() => done(it.status)));
            """, self.server.url + path, options)
        self.addCleanup(browser().get_log, "browser")
        self.addCleanup(browser().get, "about:blank")
        browser().get(self.server.url.replace("//", "//ann:operator@"))
        self.assertEqual([fetch("/v1/watch"), fetch("/v1/watch", method="POST")], [200, 200])
        browser().get(application.url)
        self.assertEqual([fetch("/v1/watch"), fetch("/metrics"), fetch("/v1/watch", headers=bearer("operator"))], [401, 401, 200])
        # Beyond loopback, browsers send no Sec-Fetch-Site over plain HTTP.
        for origin, status in [(self.server.url, 200), (application.url, 401)]:
            with self.client.stream("GET", f"{self.server.url}/events", auth=("ann", "operator"), headers={"origin": origin}) as response:
                self.assertEqual(response.status_code, status)


class UrlTest(KeysTest):
    def setUp(self):
        super().setUp()
        self.provider = self.enterContext(Provider(jwks(key())))

    def test_the_start_explains_a_wrong_url(self):
        self.assertIn("--jwt-issuer", self.refusal(*self.provider.flags[:2]))
        self.assertIn("--jwt-key-url", self.refusal("--jwt-audience", "shop"))
        for remedy, status, document in [
            ("--jwt-key-file", 200, jwks()),
            ("no JWKS", 200, "a page"),
            (f"--jwt-key-url {self.provider.url}/other", 200, {"jwks_uri": f"{self.provider.url}/other"}),
            ("bytes", 200, jwks(key()) | {"more": " " * 2**20}),
            ("redirect", 302, jwks(key())),
            ("only public keys", 200, {"kty": "oct", "k": SECRET * 2}),
            ("unavailable", 503, jwks(key())),
            ("404", 404, jwks(key())),
        ]:
            self.provider.status, self.provider.document = status, document
            self.assertIn(remedy, self.refusal(*self.provider.flags))
        self.assertEqual({path for path, _ in self.provider.requests}, {"/keys"})

    def test_https_needs_a_trusted_certificate(self):
        identity, other = self.directory / "identity", self.directory / "other"
        identity.write_text(key().private.decode() + key().certificate())
        other.write_text(key(name="next").certificate())
        provider = self.enterContext(Provider(jwks(key()), identity))
        self.assertIn("TLS failed", self.refusal(*provider.flags, env={"SSL_CERT_FILE": str(other)}))
        self.open(*provider.flags, env={"SSL_CERT_FILE": str(identity)})
        self.assertEqual(self.status(key().sign(claims())), 200)

    def https_provider(self, certificate):
        """Returns a provider with this certificate, and the variables that trust it."""
        identity, trusted = self.directory / "identity", self.directory / "trusted"
        identity.write_text(key().private.decode() + certificate)
        trusted.write_text(certificate)
        return self.enterContext(Provider(jwks(key()), identity)), {"SSL_CERT_FILE": str(trusted)}

    def test_a_self_signed_certificate_can_be_trusted(self):
        for host, certificate in [
            ("127.0.0.1", key().self_signed("auth", "subjectAltName=IP:127.0.0.1")),
            ("127.0.0.1", key().self_signed("127.0.0.1")),
            ("localhost", key().self_signed("LocalHost")),
        ]:
            provider, env = self.https_provider(certificate)
            self.open(*[flag.replace("127.0.0.1", host) for flag in provider.flags], env=env)
            self.assertEqual(self.status(key().sign(claims())), 200)

    def test_a_self_signed_certificate_is_still_checked(self):
        for reason, certificate in [
            ("subjectAltName", key().self_signed("auth")),
            ("subjectAltName", key().self_signed("127.0.0.1", "subjectAltName=DNS:auth")),
            ("has expired", key().self_signed("127.0.0.1", days=-1)),
            ("Purpose", key().self_signed("127.0.0.1", "extendedKeyUsage=clientAuth")),
        ]:
            provider, env = self.https_provider(certificate)
            self.assertIn(reason, self.refusal(*provider.flags, env=env))
        provider, env = self.https_provider(key().self_signed("127.0.0.1"))
        (self.directory / "trusted").write_text(key(name="next").self_signed("127.0.0.1"))
        self.assertIn("SSL_CERT_FILE", self.refusal(*provider.flags, env=env))

    def test_a_private_authority_can_be_trusted(self):
        authority = self.directory / "authority"
        authority.write_text(key(name="next").private.decode() + key(name="next").self_signed("authority"))
        provider, _ = self.https_provider(openssl("x509", "-CA", authority, input=key().certificate().encode()).decode())
        env = {"SSL_CERT_FILE": str(authority)}
        self.open(*provider.flags, env=env)
        self.assertEqual(self.status(key().sign(claims())), 200)
        self.assertIn("subjectAltName", self.refusal(*[flag.replace("127.0.0.1", "localhost") for flag in provider.flags], env=env))

    def test_remote_plain_http_needs_a_flag(self):
        # This address counts as remote, and still leads to the provider on loopback.
        flags = example(PROVIDERS, "auth:3000").replace("auth:3000", f"0.0.0.0:{self.provider.server_port}").split()
        flags += ["--jwt-issuer", ISSUER]
        self.assertIn("--jwt-allow-http", self.refusal(*[flag for flag in flags if flag != "--jwt-allow-http"]))
        self.assertEqual(self.provider.requests, [])
        proxy = self.enterContext(Proxy(self.provider, "ann:password"))
        self.open(*flags, env=dict.fromkeys(["https_proxy", "http_proxy"], proxy.url) | {"no_proxy": "", "NO_PROXY": ""})
        self.assertEqual([self.status(key().sign(claims())), proxy.targets, proxy.requests], [200, [], []])

    def start_waiting(self, url, port=0):
        flags = ["--key", "todos=user_id", "--jwt-key-url", url, "--jwt-issuer", ISSUER, "--wait-for-source"]
        self.server = self.start(KVWATCH, "serve", self.file, *flags, "--listen", port)
        self.server.url = f"http://127.0.0.1:{port}"
        eventually(lambda: self.server.messages)
        self.assertIn("waiting, because of --jwt-key-url", self.server.messages[0])

    def test_the_start_can_wait_for_keys(self):
        port, provider_port = free_port(), free_port()
        self.start_waiting(f"http://127.0.0.1:{provider_port}/keys", port)
        self.server.says("unreachable")
        provider = self.enterContext(Provider(jwks(), port=provider_port))
        self.server.says("the list is empty")
        for status in [503, 404]:
            provider.status = status
            self.server.says(f"waiting, .*status {status}")
        count = len(provider.requests)
        eventually(lambda: is_listening(port))
        statuses = [self.client.get(self.server.url + path).status_code for path in ["/livez", "/readyz"]]
        self.assertEqual([*statuses, self.status(key().sign(claims()))], [200, 503, 503])
        eventually(lambda: len(provider.requests) > count)
        self.assertTrue(self.server.lines.empty())
        provider.document = jwks(key())
        provider.status = 200
        self.assertIn("listening", self.server.line())
        self.assertEqual(self.status(key().sign(claims())), 200)
        provider.document = jwks(key(name="next"))
        self.assertEqual(self.status(key(name="next").sign(claims())), 200)
        self.server.terminate()
        self.assertEqual("".join(self.server.messages).count("status 404"), 1)

    def test_a_signal_ends_the_wait_for_keys(self):
        self.provider.status = 503
        self.start_waiting(self.provider.url)
        self.assertEqual(self.server.terminate(), 0)

    def test_nobody_waits_for_a_malformed_url(self):
        self.assertIn("write a URL", self.refusal("--jwt-key-url", "/keys", "--jwt-issuer", ISSUER, "--wait-for-source"))

    def test_only_remote_urls_use_the_proxy(self):
        identity = self.directory / "identity"
        identity.write_text(key().private.decode() + key().certificate())
        provider = self.enterContext(Provider(jwks(key()), identity))
        proxy = self.enterContext(Proxy(provider, "ann:p@ss"))
        # This address counts as remote, and still leads to the provider on loopback.
        remote = [flag.replace("127.0.0.1", "0.0.0.0") for flag in provider.flags]
        env = dict.fromkeys(["https_proxy", "no_proxy", "NO_PROXY"], "")
        env |= {"SSL_CERT_FILE": str(identity), "HTTPS_PROXY": proxy.url.replace("//", "//ann:p%40ss@")}
        for flags, others in [
            (remote, {}),
            (remote, {"NO_PROXY": "localhost, 0.0.0.0"}),
            (remote, {"HTTPS_PROXY": "", "HTTP_PROXY": env["HTTPS_PROXY"]}),
            (remote, {"HTTPS_PROXY": proxy.url.replace("http", "socks5")}),
            (provider.flags, {}),
            (self.provider.flags, {}),
        ]:
            self.open(*flags, env=env | others)
            self.assertEqual(self.status(key().sign(claims())), 200)
            self.assertEqual(proxy.targets, [f"0.0.0.0:{provider.server_port}"])
        message = self.refusal(*remote, env=env | {"https_proxy": proxy.url.replace("//", "//ann:wrong@")})
        self.assertRegex(message, "407.*HTTPS_PROXY")
        self.assertNotIn("wrong", message)

    def test_unknown_keys_cause_few_downloads(self):
        self.open_file(SECRET, *self.provider.flags)
        self.assertEqual([self.status(sign(claims())), self.status(key().sign(claims())), len(self.provider.requests)], [200, 200, 1])
        new = key(name="next")
        unknown = new.sign(claims(), kid="unknown", jku=f"{self.provider.url}/other")
        self.assertEqual(self.status(unknown), 401)
        self.provider.document = jwks(key(), new)
        with concurrent.futures.ThreadPoolExecutor(10) as pool:
            self.assertEqual(list(pool.map(self.status, [unknown, new.sign(claims())] * 5)), [401, 200] * 5)
        paths, times = zip(*self.provider.requests[1:])
        self.assertEqual(set(paths), {"/keys"})
        self.assertGreater(min(later - earlier for earlier, later in itertools.pairwise(times)), 1.9)

    def test_a_new_key_may_reuse_its_id(self):
        self.open(*self.provider.flags)
        self.provider.document = {"keys": [key(name="next").jwk(kid=key().id)]}
        self.assertEqual(self.status(key(name="next").sign(claims(), kid=key().id)), 200)

    def test_an_emptied_file_leaves_the_url_in_charge(self):
        self.open_file(SECRET, *self.provider.flags)
        self.secret.write_text("")
        self.server.says("no usable key")
        self.assertEqual([self.status(sign(claims())), self.status(key().sign(claims()))], [401, 200])

    def test_an_outage_keeps_the_last_keys(self):
        self.open(*self.provider.flags)
        self.provider.status = 500
        self.assertEqual([self.status(it.sign(claims())) for it in [key(name="next"), key()]], [503, 200])
        self.server.says("status 500.*stay valid")

    def test_without_keys_clients_wait_for_new_ones(self):
        self.open(*self.provider.flags)
        old, new = key().sign(claims()), key(name="next").sign(claims())
        follower = self.follow(self.server.url, lambda: old)
        eventually(lambda: follower.rows)
        self.provider.document = jwks()
        self.assertEqual([self.status(new), self.status(old), self.client.get(f"{self.server.url}/readyz").status_code], [503] * 3)
        eventually(lambda: "expired" in follower.ends)
        follower.stop()
        self.provider.document = jwks(key(name="next"))
        self.server.says("read again, keys: 1")
        self.assertEqual(self.status(new), 200)


class RecipeTest(KeysTest):
    """The recipes of the manual, with tokens in each provider's shape."""

    def open_recipe(self, name, *others):
        """Serves with the flags of the block that has this name. Returns a function from claims to the status of their token."""
        words = example(PROVIDERS, name).replace("\\", "").split()
        flags = dict(zip(words[::2], words[1::2]))
        signer = key("Ed25519" if name == "BASE_HOST" else "RSA-2048")
        if "--jwt-key-url" in flags:
            flags["--jwt-key-url"] = self.enterContext(Provider({"keys": [signer.jwk(alg=signer.algorithm)]})).url
        else:
            flags["--jwt-key-file"] = self.secret
        self.server = self.serve(self.file, "--grant", "todos.user_id=token.sub", *itertools.chain(*flags.items()), *others)
        audience = {"FRONTEND_API": "azp"}.get(name, "aud")
        common = {"sub": "1", "iss": flags.get("--jwt-issuer"), audience: flags["--jwt-audience"], "exp": time.time() + 900}
        signed = signer.sign if "--jwt-key-url" in flags else sign
        return lambda others: self.status(signed(common | others))

    def test_the_recipes_accept_their_providers_tokens(self):
        for name in ["BASE_HOST", "flask-secret", "POOL_ID"]:
            self.assertEqual(self.open_recipe(name)({}), 200, name)

    def test_each_recipe_refuses_unfit_logins(self):
        for name, condition, valid, unfit in [
            ("supabase.co", "token.aal", {"aal": "aal2", "is_anonymous": False}, [{"aal": "aal1"}, {"is_anonymous": True}]),
            ("FRONTEND_API", "token.sts", {"sts": "active"}, [{"sts": "pending"}]),
            ("securetoken", "token.email_verified", {"email_verified": True}, [{"email_verified": it} for it in [False, None]]),
            ("REALM", "token.typ=", {"typ": "Bearer"}, [{"typ": "ID"}]),
            ("POOL_ID", "token.token_use", {"token_use": "id"}, [{"token_use": "access"}]),
            ("BASE_HOST", "token.emailVerified", {"emailVerified": True}, [{"emailVerified": False}]),
            ("flask-secret", "token.type=", {"type": "access"}, [{"type": "refresh"}]),
        ]:
            with self.subTest(name):
                status = self.open_recipe(name, *example(PROVIDERS, condition).split())
                self.assertEqual([status(valid | it) for it in [{}, *unfit]], [200] + [403] * len(unfit))
