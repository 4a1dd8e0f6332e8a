"""Requirements, several rules for a table, conditions and roles, and the guards on them."""

import tracker
from teams import token
from tracker import (
    ADMINS,
    ANN,
    BOB,
    BY_TEAM,
    CY,
    EVE,
    MEMBERS,
    PUBLIC,
    SEEN,
    as_flags,
    comment,
    insert,
    issue,
    update,
)

OWN = "grant issues.owner=token.sub"
FOR_ADMINS = "grant issues if admins"
# Whether the claim `it` meets a condition. The ellipsis stands for a missing claim.
CLAIMS = {
    "token.it=admin": (["admin", ["staff", "admin"]], ["Admin", "admin ", "admins", "", ["staff"], [["admin"]], {"admin": 1}, None, ...]),
    "token.it=2": ([2, "2", [1, 2]], [20, "02", 2.5, True, ...]),
    "token.it=false": ([False, "false"], [True, 0, "", None, ...]),
    "token.it=NULL": ([None, ...], ["NULL", "", False, 0, "x"]),
    "token.it!=NULL": (["x", 0, ["x"]], [None, "", [], ...]),
    "token.it.plan=pro": ([{"plan": "pro"}], [{"plan": "free"}, "pro", ...]),
}


def claims_with(value):
    return {} if value is ... else {"it": value}


class BothDatabases:
    def test_any_rule_grants_a_row_once(self):
        self.commit(issue(1, owner=7, sharing="public"), issue(2), issue(3, 5, owner=7), issue(4, 5, sharing="public"), issue(5, 5))
        self.serve_rules(MEMBERS, "key issues=", BY_TEAM, OWN, PUBLIC)
        ann, eve = readers = self.readers(ANN, EVE)
        self.assertEqual(list(ann.tags()), ["issues/1", "issues/2", "issues/3", "issues/4"])
        self.assertEqual(list(eve.tags()), ["issues/1", "issues/4"])
        self.assertEqual(self.effects(readers, "UPDATE issues SET tag = 'new'"), [dict.fromkeys(it.tags(), "new") for it in readers])
        self.assertEqual(self.effects(readers, "DELETE FROM issues WHERE id = 1"), [{"issues/1": None}] * 2)

    def test_where_and_columns_hold_for_all_rules(self):
        self.commit(issue(1, owner=7), issue(2, sharing="public"))
        self.serve_rules("key issues=", "where issues.deleted_at=NULL", "where issues.tag!=NULL", "columns issues=tag", OWN, PUBLIC)
        ann = self.reader(ANN)
        self.assertEqual([ann.rows[f"issues/{id}"] for id in [1, 2]], ['{"id":1,"tag":"issue"}', '{"id":2,"tag":"issue"}'])
        gone = self.effects([ann], update("issues", 1, deleted_at="today"), update("issues", 2, tag=None))
        self.assertEqual(gone, [{"issues/1": None, "issues/2": None}])

    def test_a_row_must_meet_every_condition(self):
        good = {"team": 3, "owner": 7, "sharing": "public", "reader_ids": ""}
        others = [{"team": 30}, {"team": None}, {"owner": 8}, {"sharing": "Public"}, {"deleted_at": ""}, {"reader_ids": None}]
        self.commit(issue(1, **good), *[issue(id, **good | other) for id, other in enumerate(others, 2)])
        conditions = ["project_id=3", "sharing=public", "deleted_at=NULL", "reader_ids!=NULL"]
        self.serve_rules(f"{OWN} if {' and '.join(f'issues.{condition}' for condition in conditions)}")
        ann = self.reader(ANN)
        self.assertEqual(list(ann.tags()), ["issues/7,1"])
        swapped = self.effects([ann], update("issues", 1, sharing="private"), update("issues", 2, project_id=3))
        self.assertEqual(swapped, [{"issues/7,1": None, "issues/7,2": "issue"}])

    def test_a_condition_can_end_a_membership(self):
        self.commit(issue(1))
        self.serve_rules(f"{MEMBERS} if members.active=true", BY_TEAM)
        ann, cy = self.readers(ANN, CY)
        self.assertEqual(self.effects([cy], update("members", 1, active=False), issue(2)), [{"issues/3,2": "issue"}])
        self.assertEqual(ann.stream.until("end"), [])
        self.assertEqual(self.granted(ANN), [])

    def test_a_role_comes_and_goes(self):
        self.commit(issue(1), issue(2, owner=7), comment(1))
        self.serve_rules(ADMINS, "key issues=", *SEEN, "grant seen.owner=token.sub", "grant seen if admins")
        ann, bob = self.readers(ANN, BOB)
        self.assertEqual(self.effects([bob], insert("admins", id=1, user_id=7)), [{}])
        self.assertEqual(ann.stream.until("end"), [])
        ann = self.reader(ANN)
        self.assertEqual(list(ann.tags()), ["admins/7,1", "comments/1,1", "issues/1", "issues/2"])
        # Any row confers the role, so replacing one changes no grant.
        replaced = self.effects([ann, bob], "DELETE FROM admins", insert("admins", id=2, user_id=7, tag="again"))
        self.assertEqual(replaced, [{"admins/7,1": None, "admins/7,2": "again"}, {}])
        self.commit(comment(2), "DELETE FROM admins")
        self.assertEqual(ann.stream.until("end"), [])
        self.assertEqual(self.granted(ANN), ["issues/2"])


class SqliteTest(BothDatabases, tracker.Sqlite):
    pass


class PostgresTest(BothDatabases, tracker.Postgres):
    pass


class RequireTest(tracker.Sqlite):
    def test_every_requirement_must_hold(self):
        self.serve_rules("require token.aal=aal2", "require token.is_anonymous=false", MEMBERS)
        self.assertEqual(self.state(token(sub=ANN, aal="aal2", is_anonymous=False)), ["clock/1", "members/7,1"])
        for claims, condition in [({"aal": "aal1", "is_anonymous": False}, "token.aal=aal2"), ({"aal": "aal2"}, "token.is_anonymous=false")]:
            for query in [{}, {"prefix": "clock/"}, {"post": True}]:
                stream = self.stream(token(sub=ANN, **claims), **query)
                self.assertEqual(stream.status, 403)
                self.assertIn(condition, stream.text)
        self.assertEqual(len(self.state("operator")), 5)

    def test_a_refusal_ends_the_grants_past(self):
        self.serve_rules("require token.active=true", MEMBERS)
        first = self.reader(ANN, active=True).stream
        first.close()
        self.assertEqual(self.stream(token(sub=ANN, active=False)).status, 403)
        self.tick()
        self.sync()
        self.assertEqual(self.stream(token(sub=ANN, active=True), after=first.bookmark).next()[0], "reset")

    def test_two_values_of_a_claim_are_both_required(self):
        self.serve_rules("require token.amr=pwd", "require token.amr=otp")
        self.assertEqual([self.stream(token(amr=amr)).status for amr in ["pwd", ["otp"], ["otp", "pwd"]]], [403, 403, 200])

    def test_requirements_work_without_rules(self):
        self.server = self.serve(self.source, *as_flags(["table clock", "require token.type=access"]), *self.keys())
        grant = {"prefixes": ["clock/"]}
        self.assertEqual(self.state(token(kvwatch=grant, type="access")), ["clock/1"])
        refused = self.stream(token(kvwatch=grant, type="refresh"))
        self.assertEqual(refused.status, 403)
        self.assertIn("token.type=access", refused.text)
        self.assertEqual(self.stream(token(type="access")).status, 403)
        self.assertEqual(self.state("operator"), ["clock/1"])

    def test_requirements_compare_claims_exactly(self):
        for condition, (good, bad) in CLAIMS.items():
            self.serve_rules(f"require {condition}")
            for value, status in [*[(value, 200) for value in good], *[(value, 403) for value in bad]]:
                self.assertEqual(self.stream(token(**claims_with(value))).status, status, (condition, value))


class ConditionTest(tracker.Sqlite):
    def test_conditions_compare_claims_exactly(self):
        self.commit(issue(1))
        for condition, (good, bad) in CLAIMS.items():
            self.serve_rules(f"grant issues if {condition}")
            for value, keys in [*[(value, ["issues/1"]) for value in good], *[(value, []) for value in bad]]:
                self.assertEqual(self.granted(ANN, **claims_with(value)), keys, (condition, value))

    def test_conditions_on_row_token_and_role_combine(self):
        self.commit(issue(1, sharing="staff"), issue(2), issue(3, 4, sharing="staff"), insert("admins", id=1, user_id=7))
        self.serve_rules(MEMBERS, ADMINS, f"{BY_TEAM} if issues.sharing=staff and token.aal=aal2 and admins")
        self.assertEqual(self.granted(ANN, aal="aal2"), ["admins/7,1", "issues/3,1"])
        self.assertEqual(self.granted(ANN, aal="aal1"), ["admins/7,1"])
        self.assertEqual(self.granted(CY, aal="aal2"), [])

    def test_an_email_counts_only_if_verified(self):
        self.commit(issue(1))
        tokens = [token(email="ann@example.com", email_verified=value) for value in [True, "true", False, None]]
        for condition in ["token.email=ann@example.com", "token.email!=NULL"]:
            self.serve_rules(f"grant issues if {condition}")
            self.assertEqual(["issues/1" in self.state(own) for own in tokens], [True, False, False, False])
            self.serve_rules(f"require {condition}")
            self.assertEqual([self.stream(own).status for own in tokens], [200, 403, 403, 403])

    def test_claims_that_users_write_are_refused(self):
        for line in [
            "grant issues if token.user_metadata.role=admin",
            "grant issues if token.role=admin and token.unsafe_metadata.paid!=NULL",
            "grant issues.reader_ids has token.user_metadata.id",
            "require token.user_metadata.banned=NULL",
        ]:
            self.assertIn("users can change", self.refusal(line, status=2))

    def test_only_null_may_follow_an_inequality(self):
        for line in ["grant issues if issues.sharing!=private", "grant issues if token.role!=guest", "require token.role!=guest"]:
            self.assertRegex(self.refusal(line, status=2), "!=.*NULL")

    def test_mistaken_conditions_fail_the_start(self):
        for remedy, lines in [
            ("no column `shared`", ["grant issues if issues.shared=public"]),
            ("true, false or NULL", [f"{MEMBERS} if members.active=yes"]),
            ("`admins` has no rule", [FOR_ADMINS, "table admins"]),
            ("own table", [MEMBERS, "grant issues if members.active=true"]),
            ("cycle", [f"{ADMINS} if admins"]),
            ("cycle", ["grant admins.id=issues.id", f"{OWN} if admins"]),
        ]:
            self.assertIn(remedy, self.refusal(*lines))


class PowerTest(tracker.Sqlite):
    """Showing a table must not confer its power."""

    def test_a_membership_has_one_rule(self):
        for second in ["grant members", "grant members if token.role=staff", "grant members.id=token.invite"]:
            self.assertRegex(self.refusal(MEMBERS, second, "key members=user_id", BY_TEAM), "(?s)one rule.*alias")
        lists = ["key members=user_id", "grant issues.reader_ids has members.project_id"]
        self.assertRegex(self.refusal(MEMBERS, "grant members", *lists), "(?s)one rule.*alias")

    def test_a_role_has_one_rule(self):
        said = self.refusal(ADMINS, "grant admins if token.role=staff", "key admins=user_id", FOR_ADMINS)
        self.assertRegex(said, "(?s)one rule.*alias")

    def test_a_parent_confers_no_power_either(self):
        people = ["key people=", "grant people.id=token.sub", "grant people.tag=token.team"]
        for lines in [["grant admins.user_id=people.id", FOR_ADMINS], ["grant members.user_id=people.id", BY_TEAM]]:
            self.assertRegex(self.refusal(*people, *lines), "`people`.*one rule")

    def test_a_membership_of_everybody_warns(self):
        self.serve_rules("grant members", BY_TEAM)
        self.logged("issues.project_id=members.project_id", "every user")

    def test_stray_text_is_no_value(self):
        for value in ["public;", "public -- shared", "public // shared", "public && open", "\u2018public\u2019", "(public)"]:
            self.assertIn("quote", self.refusal(f"grant issues if sharing={value}", status=2))
        for condition in ["not admins", "sharing in (a,b)"]:
            self.assertIn("no condition", self.refusal(f"grant issues if {condition}", status=2))

    def test_a_role_depends_on_the_user(self):
        for lines in [
            ["grant admins"],
            ["grant admins if admins.tag=owner"],
            ["grant people", "grant admins.user_id=people.id"],
            ["grant members", "grant admins.user_id=members.user_id"],
        ]:
            with self.subTest(lines):
                self.assertIn("every user", self.refusal(*lines, FOR_ADMINS))

    def test_an_alias_shows_rows_without_their_power(self):
        self.commit(insert("admins", id=1, user_id=7), issue(1))
        aliases = ["alias badges=admins", "grant badges", "alias roster=members", "grant roster"]
        self.serve_rules(ADMINS, MEMBERS, "key issues=", BY_TEAM, FOR_ADMINS, *aliases)
        self.assertEqual(self.granted(EVE), ["badges/1", *[f"roster/{id}" for id in [1, 2, 3, 4]]])
        self.assertIn("issues/1", self.granted(ANN))


class KeyTest(tracker.Sqlite):
    """A second rule must not change keys silently."""

    def test_several_rules_need_a_key(self):
        for rules in [[BY_TEAM, OWN], [BY_TEAM, PUBLIC], [PUBLIC, "grant issues if token.role=admin"]]:
            self.assertIn("--key issues=", self.refusal(MEMBERS, *rules))

    def test_keys_follow_the_form_of_the_rules(self):
        self.commit(issue(1, owner=7, sharing="public", reader_ids="[7]"))
        for key, lines in [
            ("issues/3,1", [BY_TEAM]),
            ("issues/3,1", [f"{BY_TEAM} if issues.sharing=public and token.sub!=NULL"]),
            ("issues/1", [PUBLIC]),
            ("issues/1", ["grant issues.reader_ids has token.sub"]),
            ("issues/1", [BY_TEAM, OWN, "key issues="]),
            ("issues/3,1", [BY_TEAM, OWN, "key issues=project_id"]),
            ("issues/public,7,1", [BY_TEAM, OWN, "key issues=sharing,owner"]),
        ]:
            self.serve_rules(MEMBERS, *lines)
            self.assertEqual(self.granted(ANN), [key], lines)
            self.assertEqual(self.state("operator", prefix="issues/"), [key], lines)

    def test_key_columns_cannot_be_hidden(self):
        self.assertIn("cannot be hidden", self.refusal(OWN, PUBLIC, "key issues=owner", "columns issues=tag"))

    def test_a_new_key_replaces_the_old_one(self):
        self.commit(issue(1, owner=8))
        self.serve_rules(MEMBERS, BY_TEAM, OWN, "key issues=project_id")
        moved = self.effects(self.readers(ANN, BOB, CY), update("issues", 1, project_id=4))
        self.assertEqual(moved, [{"issues/3,1": None}, *[{"issues/3,1": None, "issues/4,1": "issue"}] * 2])
