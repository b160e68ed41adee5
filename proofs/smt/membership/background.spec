; The vocabulary of the `membership` theory, in which each configuration has its own quorums. Read the `protocol` theory
; in the parent directory first, and then election, disk, replication, commitment and reads here.
;
; A `Configuration` stands for one membership entry together with all membership entries before it. Two entries are
; different configurations even if they name the same voters. `follows p c` says that c may be appended while p is in
; force. If p is not joint, `changed_configuration` yields c, which changes learners or enters a joint phase. If p is
; joint, c leaves the joint phase.
;
; The theory assumes two properties of quorums, and a test checks them against the core's `is_quorum`:
;
; - Quorums of consecutive configurations intersect, because a joint configuration needs both the old and the new
;   majority.
; - Quorums of two successors of one configuration intersect. All successors of a non-joint configuration need its
;   majority, and all successors of a joint one have the same voters.
;
; The last word of an `immutable` declaration matters only in finite instances (../background.spec). `subset` makes
; every non-empty set of nodes an element of `Quorum`, and `free` allows any relation that satisfies the axioms.
; "Founders" in a name means the initial configuration, c0.

(sort Node)
(sort Quorum)
(sort Term)
(sort Index)
(sort Configuration)

(immutable tle (Term Term) Bool order)
(immutable t0 () Term least)  ; the initial term, which has no leader
(axiom term_reflexive     ((a Term)) (tle a a))
(axiom term_transitive    ((a Term) (b Term) (c Term)) (=> (and (tle a b) (tle b c)) (tle a c)))
(axiom term_antisymmetric ((a Term) (b Term)) (=> (and (tle a b) (tle b a)) (= a b)))
(axiom term_total         ((a Term) (b Term)) (or (tle a b) (tle b a)))
(axiom term_zero_is_least ((a Term)) (tle t0 a))

(immutable ile (Index Index) Bool order)
(immutable i0 () Index least) ; the index before the first entry
(axiom index_reflexive     ((a Index)) (ile a a))
(axiom index_transitive    ((a Index) (b Index) (c Index)) (=> (and (ile a b) (ile b c)) (ile a c)))
(axiom index_antisymmetric ((a Index) (b Index)) (=> (and (ile a b) (ile b a)) (= a b)))
(axiom index_total         ((a Index) (b Index)) (or (ile a b) (ile b a)))
(axiom index_zero_is_least ((a Index)) (ile i0 a))

(macro tlt ((a Term) (b Term)) (not (tle b a)))
(macro ilt ((a Index) (b Index)) (not (ile b a)))

; --- configurations and their histories ---------------------------------------------------------------------------

(immutable within (Configuration Configuration) Bool free)  ; the first is the second or one of its ancestors
(immutable follows (Configuration Configuration) Bool free) ; the second is a direct successor of the first
(immutable c0 () Configuration least)                       ; the initial configuration, its own predecessor

(axiom within_reflexive     ((a Configuration)) (within a a))
(axiom within_transitive    ((a Configuration) (b Configuration) (c Configuration))
  (=> (and (within a b) (within b c)) (within a c)))
(axiom within_antisymmetric ((a Configuration) (b Configuration)) (=> (and (within a b) (within b a)) (= a b)))
(axiom founders_within_all  ((a Configuration)) (within c0 a))
(axiom founders_follow_none ((a Configuration)) (= (follows a c0) (= a c0)))
(axiom history_of_next      ((p Configuration) (c Configuration) (a Configuration))
  (=> (follows p c) (= (within a c) (or (= a c) (within a p)))))
(axiom follows_one          ((p Configuration) (r Configuration) (c Configuration))
  (=> (and (follows p c) (follows r c)) (= p r)))

; --- quorums ------------------------------------------------------------------------------------------------------

(immutable member (Node Quorum) Bool subset)
(immutable quorum_of (Configuration Quorum) Bool free)

(axiom neighbours_intersect ((p Configuration) (c Configuration) (q Quorum) (r Quorum))
  (=> (and (follows p c) (quorum_of p q) (quorum_of c r)) (exists ((n Node)) (and (member n q) (member n r)))))
(axiom siblings_intersect ((p Configuration) (c Configuration) (d Configuration) (q Quorum) (r Quorum))
  (=> (and (follows p c) (follows p d) (quorum_of c q) (quorum_of d r))
      (exists ((n Node)) (and (member n q) (member n r)))))
