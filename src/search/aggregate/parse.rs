//! Builds a pipeline from the steps of `FT.AGGREGATE`, and gives each property a position in the rows.

use bytes::Bytes;

use super::reducer::{Function, Reducer};
use super::{Arrangement, End, Input, Pipeline, Stage, Step};
use crate::base::error::ErrorText;
use crate::search::args::{Args, bad, keyword, shown, unsupported};
use crate::search::definition::Definition;
use crate::search::document::{Column, Form};
use crate::search::expression::Expression;
use crate::search::vector::{Goal, VectorQuery};
use crate::types::collection::CollectionType;

/// The steps, and the values in a row.
const STEPS_MAX: usize = 1_024;
const WIDTH_MAX: usize = 4_096;
const SCORE: &str = "__score";

pub(in crate::search) struct Builder<'a> {
    definition: &'a Definition,
    pipeline: Pipeline,
    /// Those of the stage that is being built.
    steps: Vec<Step>,
    /// The number of steps in all stages.
    step_count: usize,
    /// The names before the first `GROUPBY`, after which the documents are out of reach.
    ungrouped: Option<Vec<Option<Bytes>>>,
    /// Properties that must turn out to be distances. The query is parsed last.
    unknown: Vec<Bytes>,
    /// The stage that `SORTBY` and `LIMIT` share until the next `GROUPBY`, as in Redis.
    arranged: Option<usize>,
}

fn without_at(name: &Bytes) -> Bytes {
    if name.starts_with(b"@") { name.slice(1..) } else { name.clone() }
}

impl<'a> Builder<'a> {
    pub(in crate::search) fn new(definition: &'a Definition) -> Self {
        let pipeline = Pipeline { inputs: Vec::new(), stages: Vec::new(), names: Vec::new(), nearest: None };
        Self {
            definition,
            pipeline,
            steps: Vec::new(),
            step_count: 0,
            ungrouped: None,
            unknown: Vec::new(),
            arranged: None,
        }
    }

    /// Returns false if `option` is no step.
    pub(in crate::search) fn add(&mut self, option: &str, args: &mut Args<'_>) -> Result<bool, ErrorText> {
        match option {
            "LOAD" if self.ungrouped.is_some() => return Err("LOAD cannot be applied after GROUPBY".into()),
            "LOAD" if args.take_if("*") => _ = self.load(None, Input::Everything)?,
            "LOAD" => {
                let names = &mut Args(args.list("LOAD")?);
                while let Some(name) = names.take().map(without_at) {
                    let column = Column::named(self.definition, &name);
                    let alias = names.alias()?.cloned().unwrap_or(name);
                    self.load(Some(alias), Input::Column(column))?;
                }
            }
            "ADDSCORES" if self.ungrouped.is_none() => _ = self.load(Some(SCORE.into()), Input::Score)?,
            "APPLY" => {
                let text = args.value("APPLY")?;
                let expression = Expression::parse(text, &mut |name| self.property(name))?;
                let name = args.alias()?.unwrap_or(text).clone();
                let position = self.position(Some(name))?;
                self.steps.push(Step::Apply(expression, position));
            }
            "FILTER" => {
                let condition = Expression::parse(args.value("FILTER")?, &mut |name| self.property(name))?;
                self.steps.push(Step::Filter(condition));
            }
            "SORTBY" => self.sort(args)?,
            "LIMIT" => self.arrangement().limit = Some(args.limit()?),
            "GROUPBY" => self.group(args)?,
            _ => return Ok(false),
        }

        self.step_count += 1;
        if self.step_count > STEPS_MAX {
            return Err(format!("ERR a pipeline may have at most {STEPS_MAX} steps").into());
        }
        Ok(true)
    }

    /// With `in_arrays`, a JSON path gives all its values.
    pub(in crate::search) fn finish(mut self, in_arrays: bool, vectors: &[VectorQuery]) -> Result<Pipeline, ErrorText> {
        if self.arranged.is_none() || !self.steps.is_empty() {
            self.end_stage(End::Arrange(Arrangement::default()));
        }

        self.add_distances(vectors);
        if let Some(name) = self.unknown.first() {
            return Err(format!("Property `{}` not loaded nor in schema", shown(name)).into());
        }

        // A later `LOAD` may have widened the rows of the stages that come before it.
        let width = self.pipeline.inputs.iter().map(|(position, _)| position + 1).max().unwrap_or(0);
        for stage in &mut self.pipeline.stages {
            stage.width = stage.width.max(width);
            if matches!(stage.end, End::Group(..)) {
                break;
            }
        }

        if in_arrays && self.definition.key_type == CollectionType::Json {
            for (_, input) in &mut self.pipeline.inputs {
                if let Input::Column(Column::Value(_, form @ Form::Stored)) = input {
                    *form = Form::Array;
                }
            }
        }
        Ok(self.pipeline)
    }

    /// Makes the distance of each named vector clause an input, in place of any other input of that name.
    fn add_distances(&mut self, vectors: &[VectorQuery]) {
        let Pipeline { inputs, stages, names, nearest } = &mut self.pipeline;
        let names = self.ungrouped.as_mut().unwrap_or(names);

        for (clause, query) in vectors.iter().enumerate() {
            if query.name.is_none() {
                continue;
            }

            let position = names.iter().position(|name| *name == query.name).unwrap_or(names.len());
            if position == names.len() {
                names.push(query.name.clone());
            }
            self.unknown.retain(|name| query.name.as_ref() != Some(name));
            inputs.retain(|(other, _)| *other != position);
            inputs.push((position, Input::Distance(clause)));

            // Each store finds its own nearest documents, so a new first stage selects the nearest of all.
            if let Goal::Nearest(count) = query.goal {
                let end = End::Arrange(Arrangement { keys: vec![(position, false)], limit: Some((0, count)) });
                stages.insert(0, Stage { steps: Vec::new(), width: 0, end });
                *nearest = Some(count);
            }
        }
    }

    /// The position of a name, which is added if it is new.
    fn position(&mut self, name: Option<Bytes>) -> Result<usize, ErrorText> {
        let names = &mut self.pipeline.names;
        let position = names.iter().position(|known| *known == name).unwrap_or(names.len());
        if position == WIDTH_MAX {
            return Err(format!("ERR a row may have at most {WIDTH_MAX} properties").into());
        }

        if position == names.len() {
            names.push(name);
        }
        Ok(position)
    }

    fn load(&mut self, name: Option<Bytes>, input: Input) -> Result<usize, ErrorText> {
        let position = self.position(name)?;
        self.pipeline.inputs.retain(|(other, _)| *other != position);
        self.pipeline.inputs.push((position, input));
        Ok(position)
    }

    /// The position of a property that a step reads. A field of the index is loaded without being asked for.
    fn property(&mut self, name: Bytes) -> Result<usize, ErrorText> {
        let names = &self.pipeline.names;
        if let Some(position) = names.iter().position(|known| known.as_ref() == Some(&name)) {
            return Ok(position);
        }

        // The value without a name is that of `LOAD *`.
        let loads_all = names.contains(&None);
        let input = match self.definition.field(&name) {
            _ if self.ungrouped.is_some() => return Err(format!("No such property `{}`", shown(&name)).into()),
            Some((_, field)) if !loads_all => Input::Column(Column::sortable(self.definition, field)),
            _ if name == SCORE => Input::Score,
            _ if loads_all || name == "__key" => Input::Column(Column::named(self.definition, &name)),
            _ => {
                self.unknown.push(name.clone());
                Input::Column(Column::Nothing)
            }
        };
        self.load(Some(name), input)
    }

    fn end_stage(&mut self, end: End) {
        let steps = std::mem::take(&mut self.steps);
        let width = self.pipeline.names.len();
        self.pipeline.stages.push(Stage { steps, width, end });
    }

    /// The arrangement that `SORTBY` and `LIMIT` set. If there is none yet, one ends the current stage.
    fn arrangement(&mut self) -> &mut Arrangement {
        if self.arranged.is_none() {
            self.end_stage(End::Arrange(Arrangement::default()));
        }

        let stages = &mut self.pipeline.stages;
        let stage = *self.arranged.get_or_insert(stages.len() - 1);
        match &mut stages[stage].end {
            End::Arrange(arrangement) => arrangement,
            End::Group(..) => unreachable!("`arranged` is reset by GROUPBY"),
        }
    }

    fn sort(&mut self, args: &mut Args<'_>) -> Result<(), ErrorText> {
        let names = &mut Args(args.list("SORTBY")?);
        let mut keys = Vec::new();
        while let Some(name) = names.take() {
            let position = self.property(without_at(name))?;
            keys.push((position, names.take_descending()));
        }

        let mut limit = None;
        if let Some(stage) = self.arranged
            && let End::Arrange(earlier) = &mut self.pipeline.stages[stage].end
        {
            // A limit applies after the sort, wherever it stands. The keys may come from steps after that limit.
            if earlier.keys.is_empty() {
                limit = earlier.limit.take();
            }
            self.arranged = None;
        }

        if args.take_if("MAX") {
            let count = args.count("MAX")?;
            if count > 0 {
                limit = Some((0, count));
            }
        }

        *self.arrangement() = Arrangement { keys, limit };
        Ok(())
    }

    fn group(&mut self, args: &mut Args<'_>) -> Result<(), ErrorText> {
        let mut keys = Vec::new();
        let mut names = Vec::new();
        for name in args.list("GROUPBY")? {
            if !name.starts_with(b"@") {
                return Err(bad("GROUPBY", &format!("Unknown property `{0}`. Did you mean `@{0}`?", shown(name))));
            }
            keys.push(self.property(without_at(name))?);
            names.push(Some(without_at(name)));
        }

        let mut reducers = Vec::new();
        while args.take_if("REDUCE") {
            let function = args.value("REDUCE")?;
            let operands = args.list("REDUCE")?;
            reducers.push(self.reducer(function, &mut Args(operands))?);

            let operands = Vec::from_iter(operands.iter().map(without_at)).join(&b","[..]);
            let generated = [b"__generated_alias", &function[..], &operands].concat().to_ascii_lowercase();
            names.push(Some(args.alias()?.cloned().unwrap_or(generated.into())));
        }
        if names.len() > WIDTH_MAX {
            return Err(format!("ERR a row may have at most {WIDTH_MAX} properties").into());
        }

        self.end_stage(End::Group(keys, reducers));
        let earlier_names = std::mem::replace(&mut self.pipeline.names, names);
        if self.ungrouped.is_none() {
            self.ungrouped = Some(earlier_names);
        }
        self.arranged = None;
        Ok(())
    }

    fn reducer(&mut self, name: &[u8], operands: &mut Args<'_>) -> Result<Reducer, ErrorText> {
        let word = keyword(name);
        let mut function = match &*word {
            "COUNT" => Function::Count,
            "SUM" => Function::Sum,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "QUANTILE" => Function::Quantile(0.0),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "TOLIST" => Function::ToList,
            "FIRST_VALUE" => Function::First(None),
            "RANDOM_SAMPLE" => Function::Sample(0),
            "COLLECT" | "HLL" | "HLL_SUM" => return Err(unsupported(&format!("the reducer {word}"))),
            _ => return Err(format!("No such reducer: {}", shown(name)).into()),
        };

        let mut property = |operands: &mut Args<'_>| self.property(without_at(operands.value(&word)?));
        let input = if matches!(function, Function::Count) { None } else { Some(property(operands)?) };
        match &mut function {
            Function::Quantile(share) => *share = operands.number(&word)?,
            Function::Sample(size) => *size = operands.count(&word)?,
            Function::First(by) if operands.take_if("BY") => {
                let position = property(operands)?;
                *by = Some((position, operands.take_descending()));
            }
            _ => {}
        }

        match function {
            Function::Quantile(share) if !(0.0..=1.0).contains(&share) => {
                Err(bad(&word, "Expected a number from 0 to 1"))
            }
            _ if !operands.0.is_empty() => Err(bad(&word, "Too many arguments")),
            _ => Ok(Reducer { function, input }),
        }
    }
}
