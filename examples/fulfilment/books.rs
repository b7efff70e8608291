//! The orders, and what has happened to each. All instances share one SQLite file.
//!
//! No constraint keeps a step from being booked twice, so exact books are the work of the locks alone.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use rusqlite::{Connection, Result};
use tokio::task::block_in_place;

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS purchase (id INTEGER PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS entry (purchase INTEGER NOT NULL, step TEXT NOT NULL)";

pub(crate) struct Books(Mutex<Connection>);

impl Books {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let connection = Connection::open(path)?;
        // The books of an example need not survive a power cut, and waiting for the disk would slow all instances down.
        connection.pragma_update(None, "synchronous", "off")?;
        connection.execute_batch(SCHEMA)?;
        Ok(Self(Mutex::new(connection)))
    }

    pub(crate) fn place(&self, id: u32) -> Result<()> {
        self.with(|books| books.execute("INSERT OR IGNORE INTO purchase VALUES (?1)", [id]))
            .map(drop)
    }

    pub(crate) fn add(&self, id: u32, step: &str) -> Result<()> {
        self.with(|books| books.execute("INSERT INTO entry VALUES (?1, ?2)", (id, step))).map(drop)
    }

    /// Returns the steps of an order, the first one first.
    pub(crate) fn steps(&self, id: u32) -> Result<Vec<String>> {
        let query = "SELECT step FROM entry WHERE purchase = ?1 ORDER BY rowid";
        self.with(|books| books.prepare(query)?.query_map([id], |row| row.get(0))?.collect())
    }

    pub(crate) fn has(&self, id: u32, step: &str) -> Result<bool> {
        Ok(self.steps(id)?.iter().any(|booked| booked == step))
    }

    /// Returns the orders that are neither shipped nor cancelled.
    pub(crate) fn open_orders(&self) -> Result<Vec<u32>> {
        let query = "SELECT id FROM purchase EXCEPT SELECT purchase FROM entry WHERE step IN ('shipped', 'cancelled')";
        self.with(|books| books.prepare(query)?.query_map([], |row| row.get(0))?.collect())
    }

    fn with<T>(&self, work: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        block_in_place(|| work(&self.0.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}
