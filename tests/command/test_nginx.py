"""A real nginx follows a table through `kvwatch run`. `EVENTS=200` makes the history longer, and `SEED=n` repeats one.

On a busy machine, a long history also needs `PYTEST_TIMEOUT=0`.
"""

import contextlib
import http.client
import itertools
import os
import pathlib
import random
import shutil
import signal
import subprocess
import time

from processes import eventually, free_port
from test_service import HOLD, ServiceTest, is_running

NGINX = f"{shutil.which('nginx') or '/usr/sbin/nginx'} -e error.log -p . -c nginx.conf"
# No other test can take the port of this address while nginx is down.
HOST = "127.0.0.2"

CONFIG = """
pid nginx.pid; error_log error.log; events {}
http { access_log off; %s server { listen %s:%d; set $rows ''; include rows.conf; return 200 $rows; } }
"""

# All processes of a run hold the lock, except for nginx.
RELOAD = rf"""
exec 9> lock
flock -n 9 || {{ [ $? != 1 ] || touch overlap; exit 1; }}
if [ -e hang ]; then mv hang hanging; . ./hanging; fi
sed -n 's/.*"row":{{"name":"\(.*\)","value":"\(.*\)"}}}}/set $rows "${{rows}}\1="; set $rows ${{rows}}\2,;/p' > rows.new || exit
mv rows.new rows.conf || exit
{NGINX} -t -q 9>&- || exit
if [ -s nginx.pid ]; then {NGINX} -s reload 9>&-; else {NGINX} 9>&- > /dev/null 2>&1; exit 1; fi
"""


class NginxTest(ServiceTest):
    def test_nginx_follows_a_table(self):
        seed = int(os.environ.get("SEED", random.randrange(2**32)))
        self.chance, self.values, self.port = random.Random(seed), itertools.count(), free_port()
        paths = "".join(f"{name}_temp_path temp;" for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        pathlib.Path("nginx.conf").write_text(CONFIG % (paths, HOST, self.port))
        self.addCleanup(self.stop_nginx)
        self.start_run()
        self.assert_equal_soon()
        kinds = [self.change, self.bad_row, self.hang, self.send_signal, self.kill_run, self.restart_nginx]
        events = list(itertools.islice(itertools.cycle(kinds), int(os.environ.get("EVENTS", len(kinds)))))
        self.chance.shuffle(events)
        for event in events:
            print(f"SEED={seed}: {event.__name__}")
            event()
            if self.chance.random() < 0.5:
                self.assert_equal_soon()
        self.assert_equal_soon()

    def assert_equal_soon(self):
        expected = "".join(f"{name}={value}," for name, value in self.sql("SELECT * FROM settings ORDER BY name"))
        eventually(lambda: self.served() == expected, lambda: (expected, self.served(), self.service.messages))
        self.assertFalse(os.path.exists("overlap"))

    def served(self):
        client = http.client.HTTPConnection(HOST, self.port, timeout=5)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(client):
            client.request("GET", "/")
            return client.getresponse().read().decode()

    def start_run(self, *flags):
        self.service = self.run_script(*self.resumable, "--whole-state", "--settle", "5ms", *flags, script=RELOAD)

    def restart_run(self, sent, *flags):
        self.service.process.send_signal(sent)
        self.assertEqual(self.service.process.wait(), -sent if sent == signal.SIGKILL else 0)
        # A child that has not yet become the command still shares the lock of the position.
        subprocess.run(["flock", self.position, "true"], check=True)
        self.start_run(*flags)

    def stop_nginx(self):
        with contextlib.suppress(FileNotFoundError, ValueError):
            master = int(pathlib.Path("nginx.pid").read_text())
            os.kill(master, signal.SIGTERM)
            eventually(lambda: not is_running(master))

    def change(self):
        self.sql("DELETE FROM settings WHERE name = ?", self.chance.choice("abcde"))
        self.set(self.chance.choice("abcde"), f"v{next(self.values)}")
        # The next event may meet any phase of the run.
        time.sleep(self.chance.random() * 0.05)

    def bad_row(self):
        word = f"nonsense{next(self.values)}"
        self.set("bad", f"x; {word}")
        self.service.says(f"(?s){word}.*trying again")
        self.sql("DELETE FROM settings WHERE name = 'bad'")

    def hang(self):
        wrapper = self.chance.choice(["", "timeout 1h"])
        pathlib.Path("next").write_text(f"""{wrapper} sh -c "trap '' TERM; : > hangs; {HOLD}" & wait""")
        os.rename("next", "hang")
        self.change()
        eventually(lambda: os.path.exists("hangs"), lambda: self.service.messages)
        os.unlink("hangs")
        if self.chance.random() < 0.5:
            self.service.process.terminate()
            self.service.says("a second SIGINT or SIGTERM")
        else:
            self.restart_run(signal.SIGKILL, "--timeout", "200ms")
            self.service.says("killing")
        self.restart_run(signal.SIGTERM)

    def send_signal(self):
        self.change()
        self.restart_run(self.chance.choice([signal.SIGINT, signal.SIGTERM]))

    def kill_run(self):
        self.change()
        self.restart_run(signal.SIGKILL)

    def restart_nginx(self):
        """The next run starts the daemon, and then fails."""
        self.service.process.terminate()
        self.service.process.wait()
        self.stop_nginx()
        self.start_run()
        self.assert_equal_soon()
