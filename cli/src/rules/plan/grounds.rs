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
    /// Whether anybody who signs up gets rows.
    pub(super) admits_strangers: bool,
}

/// The grounds of each table of a policy.
pub(super) struct AllGrounds<'a> {
    policy: &'a Policy,
    /// The conditions of `require`.
    required: &'a [args::Condition],
    tables: Vec<Grounds<'a>>,
}

impl<'a> AllGrounds<'a> {
    pub(super) fn new(policy: &'a Policy, required: &'a [args::Condition]) -> Self {
        let tables = vec![Grounds::default(); policy.tables.len()];
        let mut all = Self {
            policy,
            required,
            tables,
        };
        // Each rule comes after the rules of the tables that it reads.
        for rule in &policy.rules {
            let own = all.rule(rule);
            let table = &mut all.tables[rule.table];
            if rule.is_public || table.public.is_none() {
                table.public = own.public;
            }
            table.tests_user |= own.tests_user;
            table.is_personal |= own.is_personal;
            table.admits_strangers |= own.admits_strangers;
        }
        all
    }

    pub(super) fn table(&self, nth: usize) -> Grounds<'a> {
        self.tables[nth]
    }

    pub(super) fn rule(&self, rule: &'a Rule) -> Grounds<'a> {
        let everybody = Grounds {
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
        Grounds {
            // Conditions and roles admit a user to all rows of a rule. Only a comparison narrows them to her own.
            public: inherited.public.filter(|_| !has_claims),
            tests_user: rule.tests_user() || inherited.tests_user,
            is_personal: rule.claims.iter().any(names_user)
                || (self.needs_no_role(rule) && (has_claims || inherited.is_personal)),
            admits_strangers: inherited.admits_strangers && !self.excludes_strangers(rule),
        }
    }

    /// Whether the rule itself keeps strangers out, whoever can read the table that it compares with.
    pub(super) fn excludes_strangers(&self, rule: &Rule) -> bool {
        !rule.claims.is_empty() || !self.needs_no_role(rule)
    }

    fn needs_no_role(&self, rule: &Rule) -> bool {
        let mut conditions = rule.token_conditions.iter();
        rule.roles.is_empty() && conditions.all(|condition| self.is_met_by_strangers(condition))
    }

    /// Whether a new account meets a condition on a claim. Any other condition may mark a role.
    fn is_met_by_strangers(&self, condition: &args::Condition) -> bool {
        let is_same = |required: &args::Condition| {
            required.name == condition.name
                && required.value == condition.value
                && required.is_null == condition.is_null
                && required.is_negated == condition.is_negated
        };
        // A new account lacks claims such as `banned`.
        let is_absent = condition.is_null && !condition.is_negated;
        // Supabase gives every user the role `authenticated`, and anybody can verify an address.
        let is_free = matches!(
            (&*condition.name, &*condition.value),
            ("role", "authenticated") | ("email_verified", "true")
        );
        admits_every_user(condition) || is_absent || is_free || self.required.iter().any(is_same)
    }
}

/// Whether a condition is `token.sub!=NULL`.
pub(super) fn admits_every_user(condition: &args::Condition) -> bool {
    condition.name == "sub" && condition.is_null && condition.is_negated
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
