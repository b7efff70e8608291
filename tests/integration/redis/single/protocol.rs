//! What is sent to Redis, and how replies are read: commands, scripts, the units of durations,
//! RESP2 and RESP3. `classic_mistakes` is a good first read: it shows how hand-made locks usually
//! go wrong.

mod classic_mistakes;
mod commands;
mod durations;
