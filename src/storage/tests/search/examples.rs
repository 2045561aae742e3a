//! Queries with known results. Their texts are also the seeds of the fuzz target.

use super::*;

const SCHEMA: &str = "SCHEMA t TEXT INDEXEMPTY u TEXT NOSTEM SORTABLE g TAG INDEXMISSING n NUMERIC p GEO \
                      v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";

fn documents(stores: u32) -> Stores {
    let mut stores = Stores::new(stores, SCHEMA);
    for line in [
        "HSET\ta\tt\thello running world\tu\tZebra\tg\tx, A.b\tn\t1\tp\t13.4,52.5\tv\tAAAB",
        "HSET\tb\tt\tthe world runs; Hello\tu\tapple cats\tg\ty\tn\t2.5\tp\t2.35,48.85",
        "HSET\tc\tt\tone\\.word Änderung\tn\t-3",
        "HSET\td\tt\t\tg\tx\tn\t4",
        "HSET\tinvalid\tt\thello\tn\tmany",
        "SET\tstring\thello",
    ] {
        stores.run(&split(line));
    }
    stores
}

#[track_caller]
fn check(verb: Verb, suffix: &str, cases: &[(&str, &str)]) {
    for mut stores in [1, 3].map(documents) {
        let found = cases.iter().map(|(query, _)| (query, stores.query(verb, &split(&format!("{query}{suffix}")))));
        let wrong = Vec::from_iter(found.zip(cases).filter(|((_, reply), (_, expected))| reply != expected));
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}

#[test]
fn queries_select_what_redis_selects() {
    check(
        Verb::Search,
        "\tNOCONTENT\tSORTBY\tn",
        &[
            ("*", "[4 c a b d]"),
            ("run", "[2 a b]"),
            ("run\tVERBATIM", "[0]"),
            ("@u:cat", "[0]"),
            ("the", "[0]"),
            ("\"hello running\"", "[1 a]"),
            ("hello world\tSLOP\t1\tINORDER", "[1 a]"),
            ("(hello world)=>{$slop:0}", "[0]"),
            ("@t:one\\.word ÄNDERUNG", "[1 c]"),
            ("@t:(\"one\\.word\")\tDIALECT\t2", "[1 c]"),
            ("wor* *llo", "[2 a b]"),
            ("%zebre%|w'ap?l*'\tDIALECT\t2", "[2 a b]"),
            ("@t:\"\"\tDIALECT\t2", "[1 d]"),
            ("@g:{a\\.B|y}", "[2 a b]"),
            ("@g:{$tag}\tPARAMS\t2\ttag\ta.b\tDIALECT\t2", "[1 a]"),
            ("ismissing(@g)\tDIALECT\t2", "[1 c]"),
            ("@n:[(1 +inf]", "[2 b d]"),
            ("@n<=1\tDIALECT\t2", "[2 c a]"),
            ("@p:[13 52 100 km]", "[1 a]"),
            ("*\tFILTER\tn\t0\t3\tINKEYS\t2\tb\td", "[1 b]"),
            ("-@g:{x} @n:[0 3]", "[3 c b d]"),
            ("-@g:{x} @n:[0 3]\tDIALECT\t2", "[1 b]"),
            ("hello' world\tDIALECT\t2", "[2 a b]"),
            ("@t:*", "Syntax error at offset 3 near *"),
            ("@g:{*}", "Syntax error at offset 5 near }"),
            ("hello ~zebra", "[2 a b]"),
            ("(@n:[0 9])=>[KNN 2 @v $p EF_RUNTIME 5 AS d]\tPARAMS\t2\tp\tAAAA\tDIALECT\t2", "[1 a]"),
            ("@v:[VECTOR_RANGE 0.5 $p]=>{$EPSILON: 1; $YIELD_DISTANCE_AS: d}\tPARAMS\t2\tp\tAAAA\tDIALECT\t2", "[1 a]"),
            ("@none:x", "[0]"),
            ("@none:x\tDIALECT\t2", "Unknown field at offset 1 near none:x"),
            ("hello (world", "Syntax error at offset 12 near the end"),
            ("@n:[1 x]", "Syntax error at offset 4 near 1"),
            ("*\tHIGHLIGHT", "ERR HIGHLIGHT is not supported"),
        ],
    );
}

#[test]
fn results_are_sorted_scored_and_loaded() {
    // BM25: 1 of 4 documents has the word. It has 4 of all 12 words.
    let score = (1.0 + 3.5 / 1.5_f64).ln() * 2.2 / (1.0 + 1.2 * (0.25 + 0.75 * 4.0 / 3.0));
    check(
        Verb::Search,
        "",
        &[
            ("zebra\tWITHSCORES\tNOCONTENT", &format!("[1 a {score:.6}]")),
            ("zebra=>{$weight:2}\tWITHSCORES\tNOCONTENT", &format!("[1 a {:.6}]", 2.0 * score)),
            ("hello\tNOCONTENT", "[2 a b]"),
            ("*\tSORTBY\tu\tRETURN\t1\tu\tLIMIT\t0\t3", "[4 b {u=apple cats} a {u=Zebra} c {}]"),
            ("*\tSORTBY\tn\tDESC\tWITHSORTKEYS\tRETURN\t3\tn\tAS\tm\tLIMIT\t1\t1", "[4 b #2.5 {m=2.5}]"),
            ("@n:[4 4]", "[1 d {t= g=x n=4}]"),
            ("*\tLIMIT\t0\t0", "[4]"),
        ],
    );
}

#[test]
fn rows_are_grouped_and_transformed() {
    check(
        Verb::Aggregate,
        "",
        &[
            ("*\tGROUPBY\t0\tREDUCE\tSUM\t1\t@n\tAS\ts\tREDUCE\tAVG\t1\t@n\tAS\ta", "[1 {s=4.5 a=1.125}]"),
            ("*\tGROUPBY\t0\tREDUCE\tQUANTILE\t2\t@n\t0.5\tAS\tq\tREDUCE\tMIN\t1\t@n\tAS\tm", "[1 {q=1 m=-3}]"),
            (
                "@g:{x|y}\tAPPLY\tsplit(@g)\tAS\te\tGROUPBY\t1\t@e\tREDUCE\tCOUNT\t0\tAS\tc\tSORTBY\t2\t@c\tDESC\tMAX\t1",
                "[3 {e=x c=2}]",
            ),
            ("*\tLOAD\t1\t@__key\tFILTER\t@n > 0 && !(@n == 4)\tSORTBY\t1\t@n", "[2 {__key=a n=1} {__key=b n=2.5}]"),
            ("zebra\tAPPLY\t-2 ^ 2 + floor(@n / 3) * 10 % 4\tAS\tv", "[1 {n=1 v=4}]"),
            ("zebra\tLOAD\t1\tu\tAPPLY\tformat('%s!', upper(substr(@u, 1, 2)))\tAS\tv", "[1 {u=Zebra v=EB!}]"),
            ("*\tGROUPBY\t1\t@g\tSORTBY\t1\t@g\tMAX\t2", "[4 {g=nil} {g=x}]"),
            ("*\tAPPLY\t1 +\tAS\tv", "Syntax error at offset 3 near ''"),
            ("*\tFILTER\t@none", "Property `none` not loaded nor in schema"),
        ],
    );
}

#[test]
fn json_paths_give_arrays_and_booleans() {
    let mut stores = Stores::new(1, "ON JSON SCHEMA $.tags AS g TAG $.rows[*].n AS n NUMERIC $.is AS is TAG");
    stores.run(&split("JSON.SET\ta\t$\t{\"tags\":[\"x,y\",null],\"rows\":[{\"n\":1},{\"n\":7}],\"is\":true}"));
    stores.run(&split("JSON.SET\tb\t$\t{\"tags\":\"x\",\"rows\":[{\"n\":\"1\"}]}"));
    let query = split("@g:{x\\,y} @n:[5 9] @is:{true}\tRETURN\t2\tn\t$.rows[1]");
    assert_eq!(stores.query(Verb::Search, &query), "[1 a {n=1 $.rows[1]={\"n\":7}}]");
    assert_eq!(stores.query(Verb::Search, &split("*\tNOCONTENT")), "[1 a]");
    assert!(stores.query(Verb::Search, &split("*\tSORTBY\tn")).starts_with("[1 a {n=1 $={"));
    stores.run(&split("JSON.ARRPOP\ta\t$.rows"));
    assert_eq!(stores.query(Verb::Search, &query), "[0]");
}

#[test]
fn the_deepest_query_fits_the_stack_and_a_deeper_one_is_refused() {
    let mut stores = documents(1);
    for (depth, found, rows) in [(250, "[1 a]", "[1]"), (100_000, "more than 256 levels", "at most 256 levels")] {
        let nested = |open: &str, inner: &str| format!("{}{inner}{}", open.repeat(depth), ")".repeat(depth));
        let query = format!("{}\tNOCONTENT\tDIALECT\t2", nested("(hello ", "zebra"));
        assert!(stores.query(Verb::Search, &split(&query)).contains(found));
        let steps = format!("zebra\tFILTER\t{}\tLIMIT\t0\t0", nested("abs(", "1"));
        assert!(stores.query(Verb::Aggregate, &split(&steps)).contains(rows));
    }
}

#[test]
fn a_query_ends_at_its_timeout() {
    let mut stores = Stores::new(1, SCHEMA);
    for n in 0..3_000 {
        stores.run(&split(&format!("HSET\t{n}\tn\t{n}")));
    }
    let readings = std::sync::atomic::AtomicU64::new(0);
    let clock = move || readings.fetch_add(10_000, std::sync::atomic::Ordering::Relaxed);
    stores.all[0].scripts.clock = Some(Box::new(clock));
    assert_eq!(stores.query(Verb::Search, &split("*\tLIMIT\t0\t0")), "[3000]");
    assert_eq!(stores.query(Verb::Search, &split("*\tLIMIT\t0\t0\tTIMEOUT\t5")), "Timeout limit was reached");
}

#[test]
fn only_queries_that_need_an_added_field_wait_for_it() {
    let mut stores = Stores::new(1, "SCHEMA t TEXT");
    for n in 0..3_000 {
        stores.run(&split(&format!("HSET\t{n}\tt\told\tu\tnew")));
    }
    while stores.all[0].maintain_indexes(T0) {}
    define(&mut stores.all[0], 1, &["SCHEMA t TEXT", "u TEXT"]);
    let revision = Definitions::single(1, &["SCHEMA t TEXT", "u TEXT"]).revision;
    for (query, waits) in [("new", true), ("@u:new", true), ("@t:old", false), ("*", false)] {
        let request = Request { revision, task: Task::Run(Verb::Search, split(query), Spread::OneStore) };
        let reply = stores.all[0].search_index(&request, None, T0, UnixMs::MAX);
        assert_eq!(matches!(reply, Searched::Reply(Reply::NotReady(_))), waits, "{query}");
    }
}

#[test]
fn a_cache_evicts_documents_whose_index_fills_it() {
    let mut stores = Stores::new(1, "SCHEMA t TEXT");
    stores.all[0].set_budget(1_000_000, Eviction::Lru);
    stores.query(Verb::Search, &split("*"));
    for n in 0..400 {
        stores.run(&split(&format!(
            "HSET\t{n}\tt\t{}",
            Vec::from_iter((0..20).map(|word| format!("w{n}x{word}"))).join(" ")
        )));
    }
    assert!(stores.all[0].data.search.bytes > 600_000);
    assert_eq!(run(&mut stores.all[0], &op("large", plain_set(), &"x".repeat(500_000)), T0 + 500).0, "+OK");
}

#[test]
fn a_hash_is_indexed_when_the_field_that_kept_it_out_expires() {
    for (schema, value) in [("SCHEMA t TEXT n NUMERIC", "many"), ("FILTER !exists(@n) SCHEMA t TEXT", "1")] {
        let mut stores = Stores::new(1, schema);
        stores.run(&split(&format!("HSET\ta\tt\thello\tn\t{value}")));
        stores.run(&split("HPEXPIRE\ta\t100\tFIELDS\t1\tn"));
        assert_eq!(stores.query(Verb::Search, &split("hello\tNOCONTENT")), "[0]", "{schema}");
        stores.now += 100;
        assert_eq!(stores.query(Verb::Search, &split("hello\tNOCONTENT")), "[1 a]", "{schema}");
    }
}
