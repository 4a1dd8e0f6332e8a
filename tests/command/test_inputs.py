"""Times, counts, files and certificates. Each has one syntax, wherever the command reads it."""

import subprocess

from processes import KVWATCH, CommandTest, eventually, free_port, is_listening
from users import SECRET


class InputTest(CommandTest):
    def test_each_time_has_every_unit(self):
        for text in ["1d", "30min", "1.5 Hours", "1m30s", "2000ms"]:
            self.kvwatch("install", self.file, "--table=settings", "--keep-age", text)
            self.kvwatch("run", self.file, "--once", "--timeout", text, "--stale-after", text, "--", "cat")

    def test_each_time_keeps_its_range(self):
        self.assertIn(f"{30 * 86400} s", self.kvwatch("install", self.file, "--table=settings", "--keep-age=30 days"))
        self.assertIn("at least a second", self.kvwatch("install", self.file, "--keep-age=5ms", status=2))
        self.assertIn("up to 24h", self.kvwatch("run", self.file, "--timeout=2d", "--", "true", status=2))

    def test_each_count_may_have_spaces(self):
        (self.directory / "secret").write_text(SECRET)
        login = ["--jwt-key-file", self.directory / "secret", "--jwt-audience=a"]
        self.serve(self.file, "--grant=settings.name=token.sub", *login, "--max-user-streams", " 5 ")

    def test_each_file_may_come_from_powershell(self):
        def saved(name, text):
            (self.directory / name).write_text(f"{text}\r\n", encoding="utf-16")
            return self.directory / name

        self.serve(self.file, "--rules", saved("rules", "grant settings"), "--jwt-key-file", saved("key", SECRET), "--jwt-audience=a")
        server = self.serve(self.file, "--table=settings", "--token-file", saved("token", SECRET))
        self.tail(server.url, env={"KVWATCH_TOKEN": SECRET})

    def test_a_misspelled_key_column_warns(self):
        self.assertRegex(self.kvwatch("tail", self.file, "--key=users=nmae", "--once"), "warning: .*nmae.*id, name, password")


class CertificateTest(CommandTest):
    def setUp(self):
        super().setUp()
        self.pem, self.key = self.directory / "pem", self.directory / "key"
        line = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -addext subjectAltName=IP:127.0.0.1"
        subprocess.run([*line.split(), "-addext", "basicConstraints=CA:TRUE", "-out", self.pem, "-keyout", self.key], check=True, capture_output=True)
        self.marked = self.directory / "marked"
        self.marked.write_text(self.pem.read_text(), encoding="utf-8-sig")
        self.port = free_port()

    def test_https_trusts_a_self_signed_certificate(self):
        upstream = self.serve(self.file, "--table=settings").url
        tls = f"listen 127.0.0.1:{self.port} ssl; ssl_certificate {self.pem}; ssl_certificate_key {self.key};"
        self.nginx_with(f"server {{ listen 80; {tls} location / {{ proxy_pass {upstream}; }} }}")
        eventually(lambda: is_listening(self.port))
        url = f"https://127.0.0.1:{self.port}"
        self.assertIn("name it in SSL_CERT_FILE", self.kvwatch("tail", url, status=1))
        joined = self.directory / "joined"
        other = "openssl req -x509 -subj /CN=other -key"
        first = subprocess.run([*other.split(), self.key], check=True, capture_output=True).stdout
        joined.write_bytes(b"# M\xfcller, in Latin-1\n" + first + self.marked.read_bytes())
        for file in [self.pem, self.marked, joined]:
            self.tail(url, env={"SSL_CERT_FILE": file})
        other_name = self.start(KVWATCH, "tail", f"https://localhost:{self.port}", env={"SSL_CERT_FILE": self.pem})
        self.assertEqual(other_name.wait(), 1)
        other_name.says("not valid for name")

    def test_etcds_trusts_a_self_signed_certificate(self):
        self.etcd("--cert-file", self.pem, "--key-file", self.key, tls_port=self.port)
        latin = self.directory / "latin"
        latin.write_text(f"# Müller\n{self.pem.read_text()}", encoding="latin-1")
        for env in [{"SSL_CERT_FILE": self.pem}, *({"ETCDCTL_CACERT": file} for file in [self.pem, self.marked, latin])]:
            self.tail(f"etcds://127.0.0.1:{self.port}", env=env)
