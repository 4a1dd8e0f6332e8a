//! Constants of a user, as rows would have them.

use kvwatch_rows::encoding::Cell;
use postgres_protocol::escape::escape_literal;

use crate::catalog::table::number;
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::encode::{SETTINGS, from_hex};
use crate::error::Error;
use crate::plan::Plan;

/// The orders of a date's fields that a user's own sessions may have, besides that of [`SETTINGS`].
const OTHER_ORDERS: [&str; 2] = ["DMY", "YMD"];

const WRITE_ISO: &str = "write a date as YYYY-MM-DD";

/// Lets the server read each pair of a type and a text, and print it under the settings of a follower.
///
/// An inner error says why a text does not fit its type, and names the remedy.
pub(crate) async fn spell(
    plan: Plan,
    constants: Vec<(String, String)>,
) -> Result<Vec<Result<Cell, String>>, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let mut cells = Vec::new();
    for (type_name, text) in &constants {
        cells.push(spell_one(&mut db, type_name, text).await?);
    }
    Ok(cells)
}

async fn spell_one(
    db: &mut Connection,
    type_name: &str,
    text: &str,
) -> Result<Result<Cell, String>, Error> {
    let select = format!("SELECT {}::{type_name};", escape_literal(text));
    let mut sql = String::from_iter(SETTINGS.map(|setting| format!("SET LOCAL {setting};")));
    sql.push_str(&select);
    sql.extend(OTHER_ORDERS.map(|order| format!("SET LOCAL DateStyle = 'ISO, {order}'; {select}")));
    let mut readings = match db.query::<1>(&sql).await {
        Ok(readings) => readings,
        // A field is out of range, such as the month of 13/02/2027 in one of the orders.
        Err(Error::Server { code, message }) if code == "22008" => {
            return Ok(Err(format!("{message}: {WRITE_ISO}")));
        }
        // This class has the errors of invalid values.
        Err(Error::Server { code, message }) if code.starts_with("22") => {
            return Ok(Err(format!(
                "{message}: write it as in SQL, or name the table that you mean, as in TABLE.COLUMN=VALUE"
            )));
        }
        Err(error) => return Err(error),
    };
    let [spelled] = readings.pop().ok_or_else(Error::malformed)?;
    if readings.iter().any(|[other]| *other != spelled) {
        return Ok(Err(format!(
            "its meaning depends on the order of day and month: {WRITE_ISO}"
        )));
    }
    Ok(Ok(match type_name {
        "bytea" => Cell::Blob(from_hex(spelled.as_bytes()).ok_or_else(Error::malformed)?),
        "real" | "double precision" => Cell::Real(number(&spelled)?),
        _ => Cell::Text(spelled.into()),
    }))
}
