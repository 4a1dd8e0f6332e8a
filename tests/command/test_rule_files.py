"""The file of `--rules`."""

import tracker
from teams import token
from tracker import ANN, BY_TEAM, EVE, MEMBERS, comment, issue, update

RULES = """\
# Every kind of line, and text beyond ASCII: é
require token.aal=aal2
grant members.user_id=token.sub if members.active=true

key issues=project_id
where issues.deleted_at=NULL
columns issues=project_id,tag
set seen=issues
grant seen.project_id=members.project_id
grant seen.reader_ids has token.sub
grant seen if seen.sharing=öffentlich
grant seen if token.role=admin
grant issues.id=seen.id

alias replies=comments
grant replies.issue_id=seen.id
"""


class FileTest(tracker.Sqlite):
    def write(self, text, encoding="utf-8"):
        file = self.directory / "my app.rules"
        file.write_bytes(text.encode(encoding))
        return file

    def serve_file(self, file, *flags):
        self.server = self.serve(self.source, "--rules", file, *flags, *self.keys())

    def test_each_kind_of_line_works(self):
        self.commit(issue(1), issue(2, 5, reader_ids="[10]"), issue(3, 5, sharing="öffentlich"), issue(4, deleted_at="today"))
        self.commit(issue(5, 4), update("members", 2, active=False), *[comment(id, id) for id in [1, 2, 4]])
        self.serve_file(self.write(RULES))
        self.assertEqual(self.stream(token(sub=ANN, aal="aal1")).status, 403)
        self.assertEqual(self.granted(ANN, aal="aal2"), ["issues/3,1", "issues/5,3", "replies/1,1"])
        self.assertEqual(self.granted(EVE, aal="aal2"), ["issues/5,2", "issues/5,3", "replies/2,2"])
        self.assertEqual(self.granted("8", aal="aal2"), ["issues/5,3"])
        admin = self.reader(EVE, aal="aal2", role="admin")
        self.assertEqual(len(admin.rows), 6)
        self.assertEqual(admin.rows["issues/3,1"], '{"id":1,"project_id":3,"tag":"issue"}')

    def test_files_of_other_editors_work(self):
        self.commit(issue(1, sharing="öffentlich"))
        # A mark must not spoil the first rule, nor a carriage return the last word of a line.
        text = "grant issues if issues.sharing=öffentlich\n\n# The end.\nwhere issues.deleted_at=NULL\n"
        windows = "\ufeff" + text.replace("\n", "\r\n")
        for content, encoding in [
            (text.rstrip(), "utf-8"),
            (text.replace("\n", " \t\n  "), "utf-8"),
            (windows, "utf-8"),
            (windows, "utf-16-le"),
            (windows, "utf-16-be"),
        ]:
            with self.subTest(content=content, encoding=encoding):
                self.serve_file(self.write(content, encoding))
                self.assertEqual(self.granted(ANN), ["issues/1"])

    def test_names_take_dashes_and_any_case(self):
        self.commit(issue(1), issue(2, deleted_at="today"))
        self.serve_file(self.write(f"--{MEMBERS}\n{BY_TEAM.replace('grant', 'GRANT')}\n--Where issues.deleted_at=NULL\n"))
        self.assertEqual(self.granted(ANN), ["issues/3,1"])

    def test_a_file_and_flags_add_up(self):
        self.commit(issue(1), issue(2, 5, owner=7), issue(3, 5))
        flags = ["--grant=issues.owner=token.sub", "--key=issues=", "--require=token.org=acme"]
        self.serve_file(self.write(f"{MEMBERS}\n{BY_TEAM}\nrequire token.aal=aal2\n"), *flags)
        self.assertEqual(self.granted(ANN, aal="aal2", org="acme"), ["issues/1", "issues/2"])
        self.assertEqual([self.stream(token(sub=ANN, **claims)).status for claims in [{"aal": "aal2"}, {"org": "acme"}]], [403, 403])

    def assert_names_the_line(self, line, mistake):
        for end in ["\n", "\r\n"]:
            with self.subTest(line=line, end=end):
                file = self.write(end.join(["# Teams", "", MEMBERS, line, "grant clock"]))
                said = self.refusal(f"rules {file}")
                self.assertIn(f"{file}:4", said)
                self.assertIn(mistake, said)

    def test_mistakes_of_syntax_name_their_line(self):
        for line, mistake in [
            ("grnat issues", "start each line with grant"),
            ("listen 8080", "start each line with grant"),
            ("grant", "grant"),
            ("grant issues=owner", "issues=owner"),
            ("grant issues if issues.sharing!=private", "!="),
            ("require token.user_metadata.plan=pro", "users can change"),
            ("key issues", "TABLE=COLUMNS"),
        ]:
            self.assert_names_the_line(line, mistake)

    def test_mistakes_of_meaning_name_their_line(self):
        for line, mistake in [
            ("grant issues.ownr=token.sub", "no column `ownr`"),
            ("grant issues if issues.shared=public", "no column `shared`"),
            ("grant comments.issue_id=issues.id", "`issues` has no rule"),
            ("where members.status=active", "no column `status`"),
        ]:
            self.assert_names_the_line(line, mistake)

    def test_a_missing_file_fails_the_start(self):
        self.assertIn("absent.rules", self.refusal(f"rules {self.directory / 'absent.rules'}", MEMBERS))

    def test_a_file_without_rules_fails_the_start(self):
        self.assertIn("no rule", self.refusal(f"rules {self.write('# grant issues')}", "table issues"))
