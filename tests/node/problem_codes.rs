//! The list of problem codes.

use annulus::ProblemCode;

#[test]
fn codes_are_sorted_and_named_after_their_variants() {
    for pair in ProblemCode::ALL.windows(2) {
        assert!(pair[0].as_str() < pair[1].as_str(), "{} must come after {}", pair[0], pair[1]);
    }
    for &code in ProblemCode::ALL {
        assert_eq!(format!("{code:?}").to_lowercase(), code.as_str().replace('_', ""));
        assert_eq!(ProblemCode::from_name(code.as_str()), Some(code));
    }
    assert_eq!(ProblemCode::from_name("defined_by_the_application"), None);
}
