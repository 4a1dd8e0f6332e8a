//! The migration tools that take the tables of the log for leftovers, and the settings that stop them.

use crate::database::sqlite::Database;

struct Tool {
    /// Its name in the manual's table, which has the same setting.
    name: &'static str,
    /// The table in which it records its migrations.
    table: &'static str,
    harm: &'static str,
    setting: &'static str,
}

const DROPS: &str = "would drop the kvwatch_ tables, and then writes fail";
const TOOLS: [Tool; 6] = [
    Tool {
        name: "Alembic",
        table: "alembic_version",
        harm: DROPS,
        setting: r#"context.configure(..., include_name=lambda name, kind, _: kind != "table" or not name.startswith("kvwatch_"))"#,
    },
    Tool {
        name: "Flask-Migrate",
        table: "alembic_version",
        harm: DROPS,
        setting: r#"Migrate(app, db, include_name=lambda name, kind, _: kind != "table" or not name.startswith("kvwatch_"))"#,
    },
    Tool {
        name: "drizzle-kit",
        table: "__drizzle_migrations",
        harm: DROPS,
        setting: r#"tablesFilter: ["!kvwatch_*"]"#,
    },
    Tool {
        name: "MikroORM",
        table: "mikro_orm_migrations",
        harm: DROPS,
        setting: "schemaGenerator: { skipTables: [/^kvwatch_/] }",
    },
    Tool {
        name: "Prisma",
        table: "_prisma_migrations",
        harm: DROPS,
        setting: "experimental: { externalTables: true }, tables: { external: TABLES }",
    },
    Tool {
        name: "Rails",
        // Other tools have a `schema_migrations` too.
        table: "ar_internal_metadata",
        harm: "would copy the kvwatch_ tables into schema.rb",
        setting: "ActiveRecord::SchemaDumper.ignore_tables = [/^kvwatch_/]",
    },
];

/// Returns the lines of a warning with the remedy for each tool whose table the database has.
pub(crate) fn warnings(database: &Database<'_>) -> Vec<String> {
    // Prisma takes no pattern.
    let own_tables = serde_json::json!(database.status.own_tables).to_string();
    let mut lines = Vec::new();
    for tools in TOOLS.chunk_by(|one, other| one.table == other.table) {
        let Tool { table, harm, .. } = tools[0];
        if !database.has_table(table) {
            continue;
        }
        lines.push(format!(
            "Warning: table `{table}` belongs to a migration tool that {harm}. Unless you have done so, configure it:"
        ));
        for Tool { name, setting, .. } in tools {
            let setting = setting.replace("TABLES", &own_tables);
            lines.push(format!("  {name}: {setting}"));
        }
    }
    lines
}
