//! Parses the clauses `KNN` and `VECTOR_RANGE`.

use bytes::Bytes;

use super::{Node, Parser};
use crate::base::error::ErrorText;
use crate::base::number;
use crate::search::args::{keyword, shown};
use crate::search::definition::{Field, Kind};
use crate::search::limits::{CLAUSES_MAX, HITS_MAX};
use crate::search::vector::{Goal, VectorQuery};
use crate::types::double;

fn invalid_query(reason: &str) -> ErrorText {
    format!("Error parsing vector similarity query: {reason}").into()
}

fn invalid_parameter(reason: &str) -> ErrorText {
    format!("Error parsing vector similarity parameters: {reason}").into()
}

impl Parser<'_> {
    fn required_operand(&mut self) -> Result<Vec<u8>, ErrorText> {
        self.operand_value()?.ok_or_else(|| self.input.syntax_error())
    }

    /// Reads the parameter with the vector, and adds the clause. Returns its position.
    fn add_clause(&mut self, field: Option<(usize, &Field)>, goal: Goal) -> Result<usize, ErrorText> {
        let Some((field, &Field { kind: Kind::Vector(spec), .. })) = field else {
            return Err(self.input.error("Expected a VECTOR field"));
        };
        if self.input.peek() != Some(b'$') {
            return Err(self.input.syntax_error());
        }

        let blob = self.required_operand()?;
        let expected = spec.blob_bytes();
        let target = spec.decode(&blob).ok_or_else(|| {
            let size = blob.len();
            invalid_query(&format!(
                "query vector blob size ({size}) does not match index's expected size ({expected})."
            ))
        })?;

        if self.vectors.len() == CLAUSES_MAX {
            return Err(invalid_query(&format!("a query may have at most {CLAUSES_MAX} vectors")));
        }

        let goal = if let Goal::Within(radius) = goal { Goal::Within(spec.round_distance(radius)) } else { goal };
        let ef = spec.graph.map(|graph| graph.ef_runtime);
        let epsilon = spec.graph.map_or(0.0, |graph| graph.epsilon);
        self.vectors.push(VectorQuery { field, target, goal, ef, epsilon, name: None });
        Ok(self.vectors.len() - 1)
    }

    /// What follows `[VECTOR_RANGE`.
    pub(super) fn vector_range(&mut self, field: Option<(usize, &Field)>) -> Result<Node, ErrorText> {
        let start = self.input;
        let text = self.required_operand()?;
        let radius = double::parse(&text).ok_or_else(|| start.syntax_error())?;
        if radius < 0.0 {
            return Err(invalid_query(&format!("negative radius ({}) given in a range query", shown(&text))));
        }

        let clause = self.add_clause(field, Goal::Within(radius))?;
        self.input.expect("]")?;
        Ok(Node::Near(clause))
    }

    /// What follows the `=>` after the whole query.
    pub(super) fn nearest(&mut self) -> Result<(), ErrorText> {
        self.input.expect("[")?;
        if self.input.is_first_dialect {
            return Err(self.input.error("Syntax error: a vector query without DIALECT 2"));
        }
        if !self.input.take_keyword("KNN") {
            return Err(self.input.error("Syntax error: Expecting Vector Similarity command"));
        }

        let count = number::integer(&self.required_operand()?).and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count <= HITS_MAX);
        let count = count.ok_or_else(|| invalid_query(&format!("query KNN K parameter must be 0 to {HITS_MAX}")))?;

        self.input.expect("@")?;
        let field = self.field()?;
        let clause = self.add_clause(field, Goal::Nearest(count))?;

        while let Some(name) = self.input.operand() {
            let name = keyword(name);
            let value = self.required_operand()?;
            let option = if name == "AS" { "YIELD_DISTANCE_AS" } else { &name };
            self.vector_option(clause, option, value)?;
        }
        self.input.expect("]")?;
        if self.input.take("=>") {
            self.attributes(Some(Node::Near(clause)))?;
        }

        let query = &mut self.vectors[clause];
        if query.name.is_none() {
            query.name = field.map(|(_, field)| [b"__", &field.name[..], b"_score"].concat().into());
        }
        Ok(())
    }

    /// `name` is in upper case.
    pub(super) fn vector_option(&mut self, clause: usize, name: &str, value: Vec<u8>) -> Result<(), ErrorText> {
        let invalid = || invalid_parameter("Invalid value was given");
        let count = number::integer(&value).filter(|count| (1..=HITS_MAX as i64).contains(count)).ok_or_else(invalid);
        let positive = double::parse(&value).filter(|number| *number > 0.0).ok_or_else(invalid);

        let is_taken = self.vectors.iter().any(|other| other.name.as_ref().is_some_and(|name| *name == value));
        let query = &mut self.vectors[clause];
        let has_graph = matches!(self.definition.fields[query.field].kind, Kind::Vector(spec) if spec.graph.is_some());

        match (name, query.goal) {
            ("YIELD_DISTANCE_AS", _) if self.definition.field(&value).is_some() => {
                return Err(format!("Property `{}` already exists in schema", shown(&value)).into());
            }
            ("YIELD_DISTANCE_AS", _) if is_taken || query.name.is_some() => {
                return Err(format!("Property `{}` specified more than once", shown(&value)).into());
            }
            ("YIELD_DISTANCE_AS", _) => query.name = Some(Bytes::from(value)),
            ("EF_RUNTIME", Goal::Nearest(_)) if has_graph => {
                let ef = count? as usize;
                // After `ADHOC_BF`, the query stays exact.
                if query.ef.is_some() {
                    query.ef = Some(ef);
                }
            }
            ("EPSILON", Goal::Within(_)) if has_graph => query.epsilon = positive?,
            ("HYBRID_POLICY", Goal::Nearest(_)) => match &*keyword(&value) {
                "ADHOC_BF" => query.ef = None,
                "BATCHES" => {}
                _ => return Err(invalid_parameter("invalid hybrid policy was given")),
            },
            // These only trade recall for speed.
            ("BATCH_SIZE", Goal::Nearest(_)) => _ = count?,
            ("SHARD_K_RATIO", Goal::Nearest(_)) => _ = positive?,
            ("HYBRID_POLICY" | "BATCH_SIZE", _) => {
                return Err(invalid_parameter("hybrid query attributes were sent for a non-hybrid query"));
            }
            _ => return Err(invalid_parameter(&format!("Invalid option {}", shown(name.as_bytes())))),
        }
        Ok(())
    }
}
