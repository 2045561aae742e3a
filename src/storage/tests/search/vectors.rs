//! Vector queries on one store and on several.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn blob(vector: &[f32]) -> Bytes {
    vector.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn set(stores: &mut Stores, key: &str, tag: &str, vector: &[f32]) {
    stores.run(&[split(&format!("HSET\t{key}\tg\t{tag}\tv")), vec![blob(vector)]].concat());
}

fn ask(stores: &mut Stores, verb: Verb, query: &str, target: &[f32]) -> String {
    stores.query(verb, &[split(&format!("{query}\tDIALECT\t2\tPARAMS\t2\tp")), vec![blob(target)]].concat())
}

fn schema(algorithm: &str, dimensions: usize, metric: &str) -> String {
    format!("SCHEMA g TAG v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {metric}")
}

#[test]
fn replies_are_those_of_redis() {
    let knn = |rest: &str| format!("*=>[KNN 3 @v $p AS d]{rest}");
    let range = "@v:[VECTOR_RANGE 4 $p]=>{$YIELD_DISTANCE_AS: r}";
    for mut stores in [1, 3].map(|count| Stores::new(count, &schema("HNSW", 2, "L2"))) {
        for (key, tag, x) in
            [("far", "x", 9.0), ("b", "y", 2.0), ("a", "x", 0.1), ("c", "x", -3.0), ("nan", "z", f32::NAN)]
        {
            set(&mut stores, key, tag, &[x, 0.0]);
        }
        set(&mut stores, "short", "x", &[0.0]);
        for (verb, query, expected) in [
            (Verb::Search, knn("\tNOCONTENT"), "[3 b a c]"),
            (Verb::Search, knn("\tSORTBY\td\tRETURN\t1\td\tLIMIT\t0\t2"), "[3 a {d=0.0100000007078} b {d=4}]"),
            (Verb::Search, knn("\tSORTBY\td\tDESC\tWITHSCORES\tRETURN\t1\tg\tLIMIT\t0\t1"), "[3 c 0.000000 {g=x}]"),
            (Verb::Search, knn("\tLIMIT\t0\t0"), "[3]"),
            (
                Verb::Search,
                "(-@g:{x})=>[KNN 9 @v $p]\tRETURN\t1\t__v_score".into(),
                "[2 b {__v_score=4} nan {__v_score=nan}]",
            ),
            (Verb::Search, "*=>[KNN 0 @v $p]".into(), "[0]"),
            (
                Verb::Search,
                format!("{range}|@g:{{z}}\tSORTBY\tr\tDESC\tRETURN\t1\tr"),
                "[3 b {r=4} a {r=0.0100000007078} nan {}]",
            ),
            (Verb::Search, "(-@v:[VECTOR_RANGE 5 $p])=>[KNN 1 @v $p]\tNOCONTENT".into(), "[1 c]"),
            (Verb::Aggregate, knn("\tFILTER\t@d > 1\tLOAD\t1\t@__key"), "[2 {d=4 __key=b} {d=9 __key=c}]"),
            (Verb::Aggregate, knn("\tLIMIT\t1\t1"), "[3 {d=4}]"),
            (Verb::Aggregate, knn("\tGROUPBY\t1\t@g\tREDUCE\tMAX\t1\t@d\tAS\tm"), "[2 {g=x m=9} {g=y m=4}]"),
            (Verb::Aggregate, format!("{range}\tGROUPBY\t0\tREDUCE\tMAX\t1\t@r\tAS\tm"), "[1 {m=4}]"),
            (Verb::Search, "*=>[KNN 1 @v $p AS g]".into(), "Property `g` already exists in schema"),
            (Verb::Search, "*=>[KNN 1 @g $p]".into(), "Expected a VECTOR field at offset 13 near $p]"),
        ] {
            assert_eq!(ask(&mut stores, verb, &query, &[0.0, 0.0]), expected, "{query}");
        }
        assert!(
            ask(&mut stores, Verb::Search, &knn(""), &[0.0]).ends_with("(4) does not match index's expected size (8).")
        );
        assert!(ask(&mut stores, Verb::Search, &knn("\tNOCONTENT"), &[f32::NAN, 0.0]).starts_with("[3 "));
    }
}

#[test]
fn a_filter_tells_documents_with_equal_vectors_apart() {
    for algorithm in ["FLAT", "HNSW"] {
        let mut stores = Stores::new(1, &(schema(algorithm, 1, "L2") + " n NUMERIC"));
        for n in 0..9 {
            set(&mut stores, &format!("k{n}"), &format!("t{n}"), &[1.0]);
            stores.run(&split(&format!("HSET\tk{n}\tn\t{n}")));
        }
        for filter in ["@n:[3 4]", "@g:{t3|t4}", "@n:[3 5] -@g:{t5}", "@n:[3 3]|@n:[4 4]", "-@n:[0 2] -@n:[5 9]"] {
            for query in [format!("({filter})=>[KNN 5 @v $p]"), format!("({filter}) @v:[VECTOR_RANGE 2 $p]")] {
                assert_eq!(
                    ask(&mut stores, Verb::Search, &format!("{query}\tNOCONTENT"), &[0.0]),
                    "[2 k3 k4]",
                    "{query}"
                );
            }
        }
    }
}

#[test]
fn a_json_document_has_the_distance_of_its_nearest_vector() {
    let mut stores =
        Stores::new(1, "ON JSON SCHEMA $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE");
    for (key, vectors) in [("two", "[-1,0],null,[5,0]"), ("up", "[0,2.5]"), ("zero", "[0,0]"), ("bad", "[1,0],[1]")] {
        stores.run(&split(&format!("JSON.SET\t{key}\t$\t{{\"v\":[{vectors}]}}")));
    }
    let reply = ask(&mut stores, Verb::Search, "*=>[KNN 9 @v $p AS d]\tSORTBY\td\tRETURN\t1\td", &[1.0, 0.0]);
    assert_eq!(reply, "[3 two {d=0} up {d=1} zero {d=nan}]");
}

#[test]
fn exact_queries_match_a_scan_even_where_codes_cannot_tell_vectors_apart() {
    for (seed, (metric, offset)) in
        (0..).zip([("L2", 0.0), ("L2", 1e4), ("IP", 0.0), ("COSINE", 0.0), ("COSINE", 300.0)])
    {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut point = || [(); 3].map(|()| offset + rng.random_range(-1.0..1.0_f32));
        let all = Vec::from_iter((0..150).map(|_| point()));
        let mut stores = [1, 3].map(|count| Stores::new(count, &schema("FLAT", 3, metric)));
        for (n, vector) in all.iter().enumerate() {
            for stores in &mut stores {
                set(stores, &n.to_string(), &format!("t{}", n % 5), vector);
            }
        }
        for (filter, step) in [("*", 1), ("@g:{t0}", 5)].repeat(5) {
            let target = point();
            let dot = |a: &[f32; 3], b: &[f32; 3]| (0..3).map(|n| f64::from(a[n]) * f64::from(b[n])).sum::<f64>();
            let distance = |n: &usize| match (metric, &all[*n]) {
                ("L2", it) => (0..3).map(|n| f64::from(it[n] - target[n]).powi(2)).sum(),
                ("IP", it) => 1.0 - dot(it, &target),
                (_, it) => 1.0 - dot(it, &target) / (dot(it, it) * dot(&target, &target)).sqrt(),
            };
            let mut order = Vec::from_iter((0..all.len()).step_by(step));
            order.sort_by(|a, b| distance(a).total_cmp(&distance(b)));
            let expected = format!("[7 {}]", Vec::from_iter(order[..7].iter().map(usize::to_string)).join(" "));
            let radius = distance(&order[6]).midpoint(distance(&order[7]));
            let range = format!("{filter} @v:[VECTOR_RANGE {radius} $p]=>{{$YIELD_DISTANCE_AS: d}}");
            for query in [format!("{filter}=>[KNN 7 @v $p AS d]")].into_iter().chain((radius > 0.0).then_some(range)) {
                let query = format!("{query}\tSORTBY\td\tNOCONTENT");
                for it in &mut stores {
                    assert_eq!(ask(it, Verb::Search, &query, &target), expected, "{metric} {query}");
                }
            }
        }
    }
}
