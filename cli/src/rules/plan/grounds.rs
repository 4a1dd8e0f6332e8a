//! The kinds of users that a rule admits, also through the tables that it compares with.

use crate::args;
use crate::rules::policy::{Claim, Policy, Rule};

/// What holds for one rule, or for at least one rule of a table.
#[derive(Clone, Copy, Default)]
pub(super) struct Grounds<'a> {
    /// A `public` rule whose rows reach users who do not own them.
    pub(super) public: Option<&'a Rule>,
    pub(super) tests_user: bool,
    /// Whether ordinary users get rows of their own, or of their teams.
    pub(super) is_personal: bool,
    /// Whether a user needs neither a role nor a certain value in a condition on a claim.
    pub(super) needs_no_role: bool,
    /// Whether anybody who signs up gets rows.
    pub(super) admits_strangers: bool,
}

/// The grounds of each table of a policy.
pub(super) struct AllGrounds<'a> {
    policy: &'a Policy,
    tables: Vec<Grounds<'a>>,
}

impl<'a> AllGrounds<'a> {
    pub(super) fn new(policy: &'a Policy) -> Self {
        let tables = vec![Grounds::default(); policy.tables.len()];
        let mut all = Self { policy, tables };
        // Each rule comes after the rules of the tables that it reads.
        for rule in &policy.rules {
            let own = all.rule(rule);
            let table = &mut all.tables[rule.table];
            if rule.is_public || table.public.is_none() {
                table.public = own.public;
            }
            table.tests_user |= own.tests_user;
            table.is_personal |= own.is_personal;
            table.needs_no_role |= own.needs_no_role;
            table.admits_strangers |= own.admits_strangers;
        }
        all
    }

    pub(super) fn table(&self, nth: usize) -> Grounds<'a> {
        self.tables[nth]
    }

    pub(super) fn rule(&self, rule: &'a Rule) -> Grounds<'a> {
        let everybody = Grounds {
            needs_no_role: true,
            admits_strangers: true,
            ..Grounds::default()
        };
        if rule.is_public {
            return Grounds {
                public: Some(rule),
                ..everybody
            };
        }
        let source = self.policy.source(rule);
        let inherited = source.map_or(everybody, |source| self.tables[source.table]);
        let has_claims = !rule.claims.is_empty();
        let needs_no_role = inherited.needs_no_role
            && rule.roles.is_empty()
            && rule.token_conditions.iter().all(is_met_by_strangers);
        Grounds {
            // Conditions and roles admit a user to all rows of a rule. Only a comparison narrows them to her own.
            public: inherited.public.filter(|_| !has_claims),
            tests_user: rule.tests_user() || inherited.tests_user,
            is_personal: rule.claims.iter().any(names_user)
                || (needs_no_role && (has_claims || inherited.is_personal)),
            needs_no_role,
            admits_strangers: needs_no_role && !has_claims && inherited.admits_strangers,
        }
    }
}

/// Whether a condition is `token.sub!=NULL`.
pub(super) fn admits_every_user(condition: &args::Condition) -> bool {
    condition.name == "sub" && condition.is_null && condition.is_negated
}

/// A new account has a `sub`, and lacks claims such as `banned`. Any other claim may mark a role.
fn is_met_by_strangers(condition: &args::Condition) -> bool {
    admits_every_user(condition) || (condition.is_null && !condition.is_negated)
}

/// Whether a claim stands for the user, and not for something that users share, such as `token.org`. Only its name tells.
pub(super) fn names_user(claim: &Claim) -> bool {
    let last = claim
        .path
        .rsplit(['.', '/', ':'])
        .next()
        .unwrap_or_default();
    let letters = last.to_ascii_lowercase().replace(['_', '-'], "");
    let endings = ["email", "userid", "username"];
    matches!(&*letters, "sub" | "uid" | "oid") || endings.iter().any(|end| letters.ends_with(end))
}
