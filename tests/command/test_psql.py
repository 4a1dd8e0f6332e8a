"""One table of connection strings, servers and certificates, which runs through both psql and kvwatch.

An outcome is `None` for a refusal. Otherwise it names the server, the transport, and the schema in which `t` was found.
"""

import os
import re
import shutil
import socket
import subprocess
from dataclasses import dataclass, field

from cluster import OWNER, Cluster, program
from processes import KVWATCH, LIMIT, CommandTest, eventually

TLS, PLAIN, SHOP = "main tls public", "main plain public", "main tls shop"
SAME = "same"


@dataclass
class Case:
    string: str
    outcome: str | None
    says: str = ""  # A pattern for the messages of kvwatch. Without one, a success has no message.
    psql: str | None = SAME  # Anything else is an intended difference.
    table: str = "t"
    env: dict[str, str] = field(default_factory=dict)


# `main` has a certificate for 127.0.0.1 and db.invalid. `large` has a key on P-521, and `bare` offers no TLS. Nothing listens on `closed`.
URL = "postgres://app:s3cret@127.0.0.1:{main}/postgres"
PAIRS = "host=127.0.0.1 port={main} dbname=postgres"
ALCHEMY = "postgresql+psycopg://app:s3cret@/postgres"
LARGE = "host=127.0.0.1 port={large} dbname=postgres"

CASES = [
    # Syntax, variables and passwords.
    Case(URL, TLS),
    Case(f"{PAIRS} user = 'app' password=s3cr\\et sslmode=disable", PLAIN),
    Case(PAIRS, PLAIN, env={"PGUSER": "app", "PGPASSWORD": "s3cret", "PGSSLMODE": "allow"}),
    Case(f"{URL}?user=plus&password=s3cret+-1", TLS),
    Case(f"{URL}?password=s3cret2", None, "authentication failed"),
    Case(f"{URL}?tcp_user_timeout=1000&keepalives=1&fallback_application_name=x&sslsni=1", TLS),
    Case(f"{URL}?sslmod=require", None, '"sslmod"'),
    Case(f"{URL}?password=a&s3cret=b", None, "parameter number 2"),
    Case(f"{PAIRS} user=app password=a s3cret=b", None, "parameter number 6"),
    Case(f"{URL}?options=-ctimezone%3DEtc/GMT+3", TLS),
    Case(f"{URL}?options=-c%20application_name%3Dobj-c+x", TLS),
    Case(f"{URL}?sslcrl=&sslpassword=&ssl_min_protocol_version=tlsv1.2&ssl_max_protocol_version=TLSv1.3", TLS),
    # Several hosts.
    Case(f"{URL}?host=127.0.0.1,127.0.0.1&port={{closed}},{{main}}", TLS),
    Case(f"{URL}?host={{home}}&host=127.0.0.1", TLS),
    Case(f"{URL}?host=127.0.0.1&host={{home}}", None, "cannot reach"),
    Case(f"{URL}?target_session_attrs=standby", None, "target_session_attrs"),
    # The search path. `t` is in both schemas, and `u` only in `shop`.
    Case(f"{URL}?options=-c%20search_path%3Dshop", SHOP, table="u"),
    Case(f"{URL}?user=pathed", SHOP, table="u"),
    Case(f"{URL}?user=shop", SHOP, table="u"),
    Case(URL, None, "no table u", table="u"),
    Case(f"{URL}?user=pathed", None, "no table u", table="public.u"),
    Case(f"{URL}?user=pathed", TLS, table="public.t"),
    # Certificates.
    Case(f"{URL}?sslmode=verify-full&sslrootcert=root.crt&channel_binding=require", TLS),
    Case(f"{URL}?sslmode=verify-full&sslrootcert=root.crt&host=db.invalid&hostaddr=127.0.0.1", TLS),
    Case(f"{URL}?sslmode=verify-full&sslrootcert=root.crt&host=no.invalid&hostaddr=127.0.0.1", None, "names"),
    Case(f"{URL}?sslmode=verify-full&sslrootcert=expired.crt", None, "root certificate .* expired"),
    Case(f"{URL}?sslmode=require&sslrootcert=chain.crt", None, "root certificate .* expired"),
    Case(f"{URL}?sslmode=verify-full&sslrootcert=renewed.crt", TLS),
    Case(f"{URL}?sslmode=require&sslrootcert=large.crt", None, "sslrootcert"),
    Case(f"{PAIRS} user=holder sslcert=holder.crt sslkey=holder.key", TLS),
    Case(f"{PAIRS} user=holder sslcert=holder.crt sslkey=main.key", None, "does not belong"),
    Case(f"{PAIRS} user=holder sslcert=stranger.crt sslkey=stranger.key", None, "refuses the client.*sslcert"),
    Case(f"{PAIRS} user=holder", None, "valid client certificate"),
    Case(f"{URL}?user=unencrypted", PLAIN),
    Case(f"{LARGE} user=app password=s3cret sslmode=disable", "large plain public"),
    Case("host=127.0.0.1 port={bare} dbname=postgres user=app password=s3cret", "bare plain public"),
    # Intended: the forms of frameworks.
    Case(f"{URL}?sslmode=require&supa=base-pooler.x", TLS, psql=None),
    Case(f"{URL}?serverVersion=16&charset=utf8", TLS, psql=None),
    Case(f"{URL}?pool=5&ssl=false&ApplicationName=x", TLS, psql=None),
    Case(f"{URL}?search_path=public", TLS, psql=None),
    Case(f"{URL}?search_path=none,shop", SHOP, psql=None, table="u"),
    Case(f"{URL}?schema=shop&connection_limit=5", SHOP, psql=None),
    Case(f"{URL}?options=-c+statement_timeout%3D500000+-c+search_path%3Dshop", SHOP, psql=None, table="u"),
    Case(f"{URL}?options=-csearch_path%3Dnone,%5C+shop", SHOP, psql=None, table="u"),
    Case(f"{ALCHEMY}?host=127.0.0.1:{{main}}&host=127.0.0.1:{{closed}}", TLS, psql=None),
    Case(f"{ALCHEMY}?host=127.0.0.1:{{closed}}&host=127.0.0.1:{{main}}", TLS, psql=None),
    # Intended: an ambiguous table is refused, and TLS is kept.
    Case(f"{URL}?options=-csearch_path%3Dshop", None, "finds shop.t, and public.t", psql=SHOP),
    Case(f"{URL}?user=pathed", None, "finds shop.t, and public.t", psql=SHOP),
    Case(f"{URL}?user=pathed&schema=public", TLS, psql=None),
    Case(f"{URL}?sslrootcert=large.crt", TLS, psql=PLAIN),
    Case(f"{URL}?sslmode=verify-full&sslrootcert=middle.crt", TLS, psql=None),
    # Intended: what is not supported gets a message.
    Case(f"{LARGE} user=app password=s3cret", None, "P-521.*sslmode=disable", psql="large tls public"),
    Case(f"{LARGE} user=app password=s3cret sslmode=require", None, "P-521", psql="large tls public"),
    Case(f"{URL}?sslcrl=none.crl", None, "sslcrl", psql=TLS),
    Case(f"{URL}?sslmode=require&sslrootcert=none.crt", None, "none.crt", psql=TLS),
]

# The only column of each table tells where the table is.
SCHEMA = """
    CREATE SCHEMA shop;
    CREATE TABLE public.t(in_public int PRIMARY KEY);
    CREATE TABLE shop.t(in_shop int PRIMARY KEY);
    CREATE TABLE shop.u(in_shop int PRIMARY KEY);
    GRANT USAGE ON SCHEMA shop TO public;
    GRANT SELECT ON t, shop.t, shop.u TO public;
    CREATE USER app PASSWORD 's3cret';
    CREATE USER plus PASSWORD 's3cret+-1';
    CREATE USER pathed; CREATE USER shop; CREATE USER holder; CREATE USER unencrypted;
    ALTER ROLE pathed SET search_path = shop, public
"""

RULES = """
host all postgres,pathed,shop 127.0.0.1/32 trust
host all app,plus 127.0.0.1/32 scram-sha-256
hostssl all holder 127.0.0.1/32 cert
hostnossl all unencrypted 127.0.0.1/32 trust
"""


class PsqlTest(CommandTest):
    def execute(self, *line, env=None):
        # psql takes a URL with a driver for the name of a database, and then needs a host that is ours.
        own = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "PGHOST": str(self.directory)}
        env = {**own, "PGCONNECT_TIMEOUT": "0", "PGGSSENCMODE": "disable", **(env or {})}
        return subprocess.run(line, cwd=self.directory, env=env, capture_output=True, text=True, timeout=LIMIT, check=False)

    def openssl(self, arguments):
        done = self.execute("openssl", *arguments.split())
        self.assertEqual(done.returncode, 0, done.stderr)

    def certify(self):
        def request(name, options, curve="P-256"):
            self.openssl(f"req -nodes -newkey ec -pkeyopt ec_paramgen_curve:{curve} -subj /CN={name} -keyout {name}.key {options}")

        signed = "-CA root.crt -CAkey root.key"
        extensions = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:db.invalid"
        request("root", "-x509 -out root.crt")
        request("middle", f"-x509 {signed} -out middle.crt")
        request("main", f"-x509 -CA middle.crt -CAkey middle.key {extensions} -out main.crt")
        request("stranger", "-x509 -out stranger.crt")
        request("large", "-x509 -out large.crt", "P-521")
        # X.509 version 1, as in PostgreSQL's manual. From OpenSSL 3.2 on, that needs a flag.
        request("holder", "-out holder.csr")
        if "-x509v1" in self.execute("openssl", "req", "-help").stderr:
            self.openssl(f"req -x509v1 -config {os.devnull} -in holder.csr {signed} -out holder.crt")
        else:
            self.openssl(f"x509 -req -in holder.csr {signed} -out holder.crt")
        # The same root with other dates, which only `openssl ca` sets in all versions.
        (self.directory / "index").touch()
        (self.directory / "ca.conf").write_text(
            "[own]\ndatabase=index\nserial=serial\npolicy=any\n[any]\ncommonName=supplied\n[root]\nbasicConstraints=CA:TRUE\n"
        )
        self.openssl("req -new -key root.key -subj /CN=root -out root.csr")
        self.openssl(
            "ca -batch -config ca.conf -name own -extensions root -selfsign -keyfile root.key -in root.csr -md sha256 "
            "-rand_serial -outdir . -startdate 200101000000Z -enddate 200201000000Z -out expired.crt"
        )
        for name, *parts in [("renewed", "expired", "root"), ("chain", "middle", "expired"), ("main", "main", "middle")]:
            text = "".join((self.directory / f"{part}.crt").read_text() for part in parts)
            (self.directory / f"{name}.crt").write_text(text)

    def present(self, cluster, name):
        """Makes the server use this certificate."""
        for source, target in [(f"{name}.crt", "server.crt"), (f"{name}.key", "server.key"), ("root.crt", "root.crt")]:
            shutil.copy(self.directory / source, cluster.data / target)
            if OWNER:
                shutil.chown(cluster.data / target, OWNER)
        (cluster.data / "pg_hba.conf").write_text(RULES)
        (cluster.data / "postgresql.auto.conf").write_text("ssl = on\nssl_ca_file = 'root.crt'\n")
        cluster.control("reload")
        eventually(lambda: cluster.sql("SHOW ssl") == "on")

    def outcome(self, servers, line, env):
        """Returns the outcome and the messages."""
        known = {name: len(cluster.log()) for name, cluster in servers.items()}
        done = self.execute(*line, env=env)
        if done.returncode:
            return None, done.stderr
        logins = {
            f"{name} {'tls' if 'SSL enabled' in login else 'plain'}"
            for name, cluster in servers.items()
            for login in re.findall("connection authorized.*", cluster.log()[known[name] :])
        }
        return " ".join([*sorted(logins), *re.findall(r"\bin_(\w+)", done.stdout)]), done.stderr

    def test_strings_mean_the_same_as_in_psql(self):
        self.certify()
        servers = {name: self.enterContext(Cluster("log_connections = on")) for name in ["main", "large", "bare"]}
        for name, cluster in servers.items():
            cluster.sql(SCHEMA)
            if name != "bare":
                self.present(cluster, name)
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        places = {name: cluster.port for name, cluster in servers.items()}
        places.update(closed=closed.getsockname()[1], home=self.directory)
        for case in CASES:
            string = case.string.format(**places)
            with self.subTest(case.string, table=case.table):
                psql = [program("psql"), "-XAw", "-d", string, "-c", f"TABLE {case.table}"]
                outcome, messages = self.outcome(servers, psql, case.env)
                self.assertEqual(outcome, case.outcome if case.psql == SAME else case.psql, f"psql: {messages}")
                outcome, messages = self.outcome(servers, [KVWATCH, "status", string, "--table", case.table], case.env)
                self.assertEqual(outcome, case.outcome, messages)
                self.assertRegex(messages, case.says or "^$")
                self.assertNotIn("s3cret", messages)
