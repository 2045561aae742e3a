//! Search over hashes and JSON documents: `FT.CREATE`, `FT.SEARCH` and `FT.AGGREGATE`. See ADR 0052.
//!
//! The catalog has the [`Definitions`]. Each store derives an [`Index`] from each of them, and answers a [`Request`]
//! for its own keys. The node that serves the client merges those replies.
//!
//! | Step | Modules |
//! | --- | --- |
//! | Define | `definition`, `definitions` |
//! | Index | `document` reads a value, `text` splits it, `index` stores the terms, and `vector` the vectors |
//! | Parse | `plan` has a command's options, `query` its query, and `aggregate` its steps and expressions |
//! | Match | `matcher` and `neighbors` find documents, `score` ranks them, and `execute` builds a store's reply |
//! | Answer | `reply`, `info` and `cursors` |

mod aggregate;
mod args;
mod context;
mod cursors;
mod datum;
mod definition;
mod definitions;
mod document;
mod exchange;
mod execute;
mod expression;
mod index;
mod info;
mod limits;
mod matcher;
mod neighbors;
mod plan;
mod query;
mod reply;
mod score;
mod slab;
mod text;
mod top;
mod vector;

pub(crate) use self::context::Context;
pub(crate) use self::cursors::{CursorCommand, CursorLimits, Cursors, Page};
pub(crate) use self::definition::Definition;
pub(crate) use self::definitions::{Definitions, Edit, SharedDefinitions};
pub(crate) use self::document::Source;
pub(crate) use self::exchange::{Corpus, Reply, Request, Spread, Status, Task, Verb};
pub(crate) use self::index::{Index, Stamp};
pub(crate) use self::info::describe;
pub(crate) use self::limits::{Budget, result_bytes_max};
pub(crate) use self::plan::{CursorOptions, Plan};
pub(crate) use self::reply::{Merged, keys_in, page_reply};
pub(crate) use self::vector::{Linker, Linking};
