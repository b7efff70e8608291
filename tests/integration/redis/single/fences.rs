//! Fences: each grant of a key carries a greater number than every earlier one, also after the
//! server has lost its data or its clock has gone back. A data store relies on that to refuse the
//! writes of a former holder.

mod counters;
mod increasing;
