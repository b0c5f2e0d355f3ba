//! Where written blocks go among files.

use holdfast_model::id::Key;

use super::*;

fn place(day: Day, key: i64) -> BlockPlace {
    (day, Key::int(key))
}

fn file(table: u64, first: BlockPlace, last: BlockPlace) -> FileEntry {
    FileEntry { table: MetricTableId(table), first, last, rows: 9, bytes: 99, made_by: (Tip::new(1, 1), 0) }
}

#[test]
fn written_blocks_go_to_the_file_whose_range_they_are_in() {
    let files = [
        file(1, place(9, 9), place(9, 9)),
        file(2, place(1, 1), place(1, 9)),
        file(2, place(3, 1), place(5, 9)),
        file(3, place(1, 1), place(1, 1)),
    ];
    let (before, within, between, beyond) = (place(0, 5), place(1, 4), place(2, 7), place(8, 8));
    let (exactly, inside) = (place(3, 1), place(4, 4));
    let written = [&before, &within, &between, &exactly, &inside, &beyond];
    assert_eq!(touched(&files, MetricTableId(2), &written), [(Some(1), 0..3), (Some(2), 3..6)]);
    assert_eq!(touched(&files, MetricTableId(2), &[&beyond]), [(Some(2), 0..1)]);
    assert_eq!(touched(&files, MetricTableId(7), &written), [(None, 0..6)], "a table without files gets its first one");
    assert_eq!(touched(&files, MetricTableId(2), &[]), []);
}

#[test]
fn a_read_needs_the_files_that_overlap_its_days() {
    let files = [
        file(2, place(1, 1), place(1, 9)),
        file(2, place(3, 1), place(5, 4)),
        file(2, place(5, 5), place(5, 9)),
        file(3, place(1, 1), place(9, 1)),
    ];
    let found = |days| within(&files, MetricTableId(2), &days).map(|file| file.first.0).collect::<Vec<_>>();
    assert_eq!((found(0..=2), found(2..=2), found(4..=4), found(5..=99)), (vec![1], vec![], vec![3], vec![3, 5]));
}

#[test]
fn lists_of_files_are_compared_piece_by_piece() {
    let numbered =
        |number, table, first, last| FileEntry { made_by: (Tip::new(1, number), 0), ..file(table, first, last) };
    let kept = numbered(1, 2, place(0, 1), place(0, 9));
    let (a, b) = (numbered(2, 2, place(1, 1), place(3, 9)), numbered(3, 2, place(5, 1), place(6, 9)));
    let (c, d) = (numbered(4, 2, place(2, 1), place(5, 5)), numbered(5, 3, place(1, 1), place(1, 1)));
    let found = different_pieces(&[kept.clone(), a.clone(), b.clone()], &[kept, c.clone(), d.clone()]);
    let piece = |table, from, until, old: Option<&FileEntry>, new: Option<&FileEntry>| DifferentPiece {
        table: MetricTableId(table),
        from,
        until,
        old: old.cloned(),
        new: new.cloned(),
    };
    let expected = [
        piece(2, place(1, 1), Some(place(2, 1)), Some(&a), None),
        piece(2, place(2, 1), Some(place(5, 1)), Some(&a), Some(&c)),
        piece(2, place(5, 1), None, Some(&b), Some(&c)),
        piece(3, place(1, 1), None, None, Some(&d)),
    ];
    assert_eq!(found, expected);
}
