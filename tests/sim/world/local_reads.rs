//! A client that uses local reads and must see its own writes. It runs only without faults, because level `one` may
//! lose writes when a coordinator changes.

use std::rc::Rc;

use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::client::{Connection, Workload};
use super::rng::SimRng;

const KEYS: u64 = 64;
const ROUNDS: usize = 300;

/// Writes random keys. After each write, reads that key and another.
pub(super) async fn read_own_writes(load: Rc<Workload>) -> turmoil::Result {
    let mut rng = SimRng::new(load.seed, "local reads");
    let node = rng.pick(&load.targets.borrow());
    let mut connection = Connection::open(node, Level::One).await?;
    connection.call(&["TRELLIS", "READFROM", "local"]).await?;
    let mut values = vec![Value::Null; KEYS as usize];
    for round in (0..ROUNDS).take_while(|_| !load.stopped.get()) {
        let written = rng.range(0..KEYS);
        connection.call(&["SET", &format!("local{written}"), &round.to_string()]).await?;
        values[written as usize] = Value::Bulk(round.to_string().into());
        for key in [written, rng.range(0..KEYS)] {
            let (read, expected) = (connection.call(&["GET", &format!("local{key}")]).await?, &values[key as usize]);
            if read != *expected {
                return Err(format!("a read of local{key} returned {read:?} after a write of {expected:?}").into());
            }
        }
    }
    Ok(())
}
