//! Constants of a user, as rows would have them.

use kvwatch_rows::encoding::Cell;
use postgres_protocol::escape::escape_literal;

use crate::catalog::table::number;
use crate::connection::open::connect;
use crate::encode::{SETTINGS, from_hex};
use crate::error::Error;
use crate::plan::Plan;

/// Lets the server read each pair of a type and a text, and print it under the settings of a follower.
pub(crate) async fn spell(
    plan: Plan,
    constants: Vec<(String, String)>,
) -> Result<Vec<Cell>, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let mut sql = String::from_iter(SETTINGS.map(|setting| format!("SET LOCAL {setting};")));
    sql.extend(
        constants
            .iter()
            .map(|(type_name, text)| format!("SELECT {}::{type_name};", escape_literal(text))),
    );
    let mut cells = Vec::new();
    for ((type_name, _), [text]) in constants.iter().zip(db.query(&sql).await?) {
        cells.push(match &**type_name {
            "bytea" => Cell::Blob(from_hex(text.as_bytes()).ok_or_else(Error::malformed)?),
            "real" | "double precision" => Cell::Real(number(&text)?),
            _ => Cell::Text(text.into()),
        });
    }
    Ok(cells)
}
