; The vocabulary of the `protocol` theory: terms, log indexes, nodes and quorums. Read the other files in this order:
; election, disk, replication, commitment, compaction, reads. ../src/spec.rs documents the notation.
;
; The sorts are unbounded, so the proof holds for any number of nodes, terms, entries, reads and writes. Terms and
; indexes are total orders with a least element; the proof does not need them to be natural numbers. The only assumption
; about quorums is that any two intersect, as majorities do.
;
; In the other files, a symbol marked "message" is the set of all such messages that were ever sent. A symbol marked
; "history" is a ghost variable, which the code does not store. "Entry (i, t)" is the entry at index i with term t.
;
; The last word of an `immutable` declaration plays no part in the proof, which uses only the axioms. It fixes the
; symbol's meaning in the finite instances that mutants and conformance checks use, where each sort's elements are
; numbered from 0. `order` is <= on those numbers. `least` is element 0, whether or not the sort is ordered. `majority`
; makes the quorums the smallest majorities of the nodes.

(sort Node)
(sort Quorum)
(sort Term)
(sort Index)
(sort Value)            ; the payload of an entry
(sort Read)             ; read ids, which are never reused
(sort Write)            ; write ids; each names a state in which a crash may leave a disk

(immutable tle (Term Term) Bool order)        ; term a <= term b
(immutable t0 () Term least)  ; the initial term, which has no leader
(axiom term_reflexive     ((a Term)) (tle a a))
(axiom term_transitive    ((a Term) (b Term) (c Term)) (=> (and (tle a b) (tle b c)) (tle a c)))
(axiom term_antisymmetric ((a Term) (b Term)) (=> (and (tle a b) (tle b a)) (= a b)))
(axiom term_total         ((a Term) (b Term)) (or (tle a b) (tle b a)))
(axiom term_zero_is_least ((a Term)) (tle t0 a))

(immutable ile (Index Index) Bool order)      ; index a <= index b
(immutable i0 () Index least) ; the index before the first entry
(axiom index_reflexive     ((a Index)) (ile a a))
(axiom index_transitive    ((a Index) (b Index) (c Index)) (=> (and (ile a b) (ile b c)) (ile a c)))
(axiom index_antisymmetric ((a Index) (b Index)) (=> (and (ile a b) (ile b a)) (= a b)))
(axiom index_total         ((a Index) (b Index)) (or (ile a b) (ile b a)))
(axiom index_zero_is_least ((a Index)) (ile i0 a))

(immutable member (Node Quorum) Bool majority)
(axiom quorums_intersect ((p Quorum) (q Quorum)) (exists ((n Node)) (and (member n p) (member n q))))

(immutable w0 () Write least) ; the initial, empty state of a disk

; The strict orders: a < b.
(macro tlt ((a Term) (b Term)) (not (tle b a)))
(macro ilt ((a Index) (b Index)) (not (ile b a)))
