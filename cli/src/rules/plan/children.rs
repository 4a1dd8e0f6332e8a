//! The rule that keeps children private: once a table has a second rule or a set, its children compare with a set.
//!
//! A *child* follows all rules of its parent, whether it compares the parent's primary key or, as a `public` rule may,
//! any other column. With `grant todos.user_id=users.id`, a `grant users` that is added for a list of names would hand
//! out all todos. Nothing tells that mistake from comments that should follow each rule of their issue, so the author
//! must say which it is.
//!
//! A refusal offers several edits for each parent, and any combination must start. Each line therefore belongs to the
//! edits of one parent. If a child is a refused parent too, its own edits rewrite its rules, and they cannot know which
//! edit was chosen for the grandparent. All edits of such a grandparent declare sets with the same names.

use std::collections::{BTreeMap, BTreeSet};

use super::edit::{Edit, rewrite};
use super::error::Leak;
use super::tables::Planner;
use crate::args::Operand;

/// The children that must compare with a set.
pub(super) struct Children<'a> {
    planner: &'a Planner<'a>,
    /// The ids of their rules, by the position of their parent.
    by_parent: BTreeMap<usize, Vec<usize>>,
}

/// The rules that children follow after an edit.
struct Choice {
    /// An existing set that has these rules. Otherwise they are the parent's, and move to a new set.
    set: Option<usize>,
    rules: Vec<usize>,
}

impl<'a> Children<'a> {
    pub(super) fn find(planner: &'a Planner<'a>) -> Self {
        let tables = &planner.policy.tables;
        let mut by_parent = BTreeMap::<usize, Vec<usize>>::new();
        for (id, rule) in planner.policy.rules.iter().enumerate() {
            // Any other parent would become a membership with a second rule, which is refused anyway.
            if let Some(parent) = rule.parent()
                && (rule.is_public || planner.identifies_row(parent))
                && !tables[parent.table].is_set
            {
                by_parent.entry(parent.table).or_default().push(id);
            }
        }
        // A table and its aliases count together, because an edit for one of them gives all of them a set.
        let parents = by_parent.keys().map(|parent| &tables[*parent]);
        let with_second_rule = parents.filter(|parent| parent.rules.len() > 1);
        let sets = tables.iter().filter(|table| table.is_set);
        let refused = BTreeSet::from_iter(with_second_rule.chain(sets).map(|name| &name.original));
        by_parent.retain(|parent, _| refused.contains(&tables[*parent].original));
        Self { planner, by_parent }
    }

    pub(super) fn leaks(&self) -> impl Iterator<Item = Leak> {
        self.by_parent.iter().map(|(&parent, children)| {
            let label = &self.planner.flags[children[0]].label;
            let mut edits = Vec::new();
            for (number, choice) in (1..).zip(self.choices(parent)) {
                let effect = format!("{number}. {}", self.effect(parent, &choice));
                edits.extend(self.edit(parent, &choice).lines(&effect, label));
            }
            let table = &self.planner.policy.tables[parent];
            let text = format!(
                "once `{}` has a second rule or a set, its children must compare with a set. Otherwise, each rule that \
                 shows rows of `{}` also hands out their children. Choose one edit, which says who gets {}",
                table.original,
                table.name,
                self.table_names(children),
            );
            Leak::new(label, text, edits)
        })
    }

    /// Each set, each rule, and at last all rules of the parent.
    fn choices(&self, parent: usize) -> Vec<Choice> {
        let tables = &self.planner.policy.tables;
        let mut choices = Vec::new();
        for (nth, set) in tables.iter().enumerate() {
            if set.is_set && set.original == tables[parent].original && self.can_follow(parent, nth)
            {
                let rules = set.rules.clone().collect();
                choices.push(Choice {
                    set: Some(nth),
                    rules,
                });
            }
        }
        let own = Vec::from_iter(tables[parent].rules.clone());
        let single = own.chunks(1).filter(|_| own.len() > 1);
        choices.extend(single.chain([&own[..]]).map(|rules| Choice {
            set: None,
            rules: rules.to_vec(),
        }));
        // A `public` child follows only `public` rules, so without one, such children would have nothing to follow.
        let has_private = self.by_parent[&parent]
            .iter()
            .any(|id| !self.planner.flags[*id].is_public);
        choices.retain(|choice| has_private || self.has_public(&choice.rules));
        choices
    }

    /// Whether the children can follow a set. It may depend on one of them, lack a key, or have too many rules for a membership.
    fn can_follow(&self, parent: usize, set: usize) -> bool {
        let planner = self.planner;
        let has_public = planner.flags_for(set).iter().any(|rule| rule.is_public);
        let mut keys = planner.keys.clone();
        keys.rules.grants = planner.flags.iter().copied().cloned().collect();
        for id in &self.by_parent[&parent] {
            for comparison in &mut keys.rules.grants[*id].comparisons {
                if let Operand::Column { table, .. } = &mut comparison.operand
                    && (has_public || !planner.flags[*id].is_public)
                {
                    planner.typed_name(set).clone_into(table);
                }
            }
        }
        planner.key(parent).next().is_some() && Planner::resolve(&keys, planner.catalog).is_ok()
    }

    fn edit(&self, parent: usize, choice: &Choice) -> Edit<'a> {
        let planner = self.planner;
        let mut edit = Edit::new(planner);
        let mut unmoved = Vec::from_iter(planner.policy.tables[parent].rules.clone());
        let mut move_rules = |edit: &mut Edit<'a>, ids: &[usize], set: &str| {
            unmoved.retain(|id| !ids.contains(id));
            edit.move_rules(ids.to_vec(), parent, set, |id| self.new_source(id));
        };
        // Without a primary key, all children are public, and the set for them could not follow another set.
        let mut chosen = self.set_name(parent, planner.key(parent).next().is_none());
        match choice.set {
            Some(set) => planner.typed_name(set).clone_into(&mut chosen),
            None => move_rules(&mut edit, &choice.rules, &chosen),
        }
        for is_public in [false, true] {
            let children = self.with_kind(self.by_parent[&parent].clone(), is_public);
            let Some(first) = children.first() else {
                continue;
            };
            let (refused_children, leaves): (Vec<usize>, Vec<usize>) =
                children.iter().partition(|id| {
                    self.by_parent
                        .contains_key(&planner.policy.rules[**id].table)
                });
            let mut set = self.set_name(parent, is_public);
            if is_public && !self.has_public(&choice.rules) {
                move_rules(&mut edit, &self.public_rules(parent, choice), &set);
            } else if refused_children.is_empty() {
                set.clone_from(&chosen);
            } else if set != chosen {
                // These children are refused parents too, and their own edits use this name.
                edit.add_set(&set, choice.set.unwrap_or(parent));
                let keyword = planner.flags[*first].keyword();
                edit.add(format!(
                    "{keyword} {}",
                    planner.same_row(parent, &set, &chosen)
                ));
            }
            for rule in leaves.into_iter().map(|id| planner.flags[id]) {
                edit.replace(&rule.label, rewrite(rule, &rule.table, Some(&set)));
            }
        }
        for id in unmoved {
            if let Some(source) = self.new_source(id) {
                let rule = planner.flags[id];
                edit.replace(&rule.label, rewrite(rule, &rule.table, Some(&source)));
            }
        }
        edit
    }

    /// Says who gets the children after an edit.
    fn effect(&self, parent: usize, choice: &Choice) -> String {
        let policy = &self.planner.policy;
        let mut effect = match choice.set {
            Some(set) => format!("Follow the set `{}`.", policy.tables[set].name),
            None if choice.rules.len() < policy.rules_for(parent).len() => {
                "Follow one rule.".into()
            }
            None => format!(
                "Follow all rules that `{}` has now.",
                policy.tables[parent].name
            ),
        };
        for is_public in [false, true] {
            let children = self.with_kind(self.by_parent[&parent].clone(), is_public);
            let (readers, rules) = if is_public {
                (
                    "Visitors and users".to_owned(),
                    self.public_rules(parent, choice),
                )
            } else {
                let strangers = policy.describe_strangers(&choice.rules);
                let readers = strangers.map(|strangers| format!("Users, including {strangers},"));
                (readers.unwrap_or("Users".to_owned()), choice.rules.clone())
            };
            let lines = Vec::from_iter(rules.iter().map(|id| &*policy.rules[*id].label.line));
            if !children.is_empty() {
                let (children, lines) = (self.table_names(&children), lines.join("` or `"));
                effect += &format!(
                    " {readers} get the {children} of the rows that `{lines}` gives them."
                );
            }
        }
        effect
    }

    /// The rules that `public` children follow. If the choice has none for them, they keep those of the parent.
    fn public_rules(&self, parent: usize, choice: &Choice) -> Vec<usize> {
        if self.has_public(&choice.rules) {
            return self.with_kind(choice.rules.clone(), true);
        }
        self.with_kind(self.planner.policy.tables[parent].rules.clone(), true)
    }

    /// The set that a rule of a refused parent must compare with, if it is a refused child too.
    fn new_source(&self, id: usize) -> Option<String> {
        let rule = &self.planner.policy.rules[id];
        let parent = rule.parent()?.table;
        let is_refused = self.by_parent.get(&parent)?.contains(&id);
        is_refused.then(|| self.set_name(parent, rule.is_public))
    }

    fn set_name(&self, parent: usize, is_public: bool) -> String {
        let prefix = if is_public { "open" } else { "seen" };
        self.planner.free_name(prefix, parent)
    }

    /// Selects the `public` rules, or the others.
    fn with_kind(&self, ids: impl IntoIterator<Item = usize>, is_public: bool) -> Vec<usize> {
        let is_of_kind = |id: &usize| self.planner.flags[*id].is_public == is_public;
        ids.into_iter().filter(is_of_kind).collect()
    }

    fn has_public(&self, ids: &[usize]) -> bool {
        ids.iter().any(|id| self.planner.flags[*id].is_public)
    }

    fn table_names(&self, ids: &[usize]) -> String {
        let names = BTreeSet::from_iter(ids.iter().map(|id| &*self.planner.flags[*id].table));
        format!("`{}`", Vec::from_iter(names).join("`, `"))
    }
}
