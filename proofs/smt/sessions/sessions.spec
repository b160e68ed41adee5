; Client sessions: a request that is in the log twice takes effect once, and at the same index in every store.
;
; By `state_machine_safety` there is one sequence of committed entries, so the log is immutable here. `request` says
; which entries are session requests. A store either applies the next entry or becomes a copy of another store. A
; snapshot is modelled as a store that was copied and applies nothing.
;
; A session ends when it is closed or expires. Both depend only on earlier entries, so `ended` is immutable too. The
; proof assumes nothing else about it.
;
; The last word of an `immutable` declaration matters only in finite instances (../background.spec). `free` allows any
; relation that satisfies the axioms. `(next p i)` says that i is the index directly after p. A symbol marked "history"
; is a ghost variable, which the code does not store.

(sort Store)            ; a node's state machine, or a snapshot of one
(sort Index)
(sort Client)           ; a session id
(sort Number)           ; the sequence number of a request within its session

(immutable ile (Index Index) Bool order)
(immutable i0 () Index least) ; the index before the first entry
(axiom index_reflexive     ((a Index)) (ile a a))
(axiom index_transitive    ((a Index) (b Index) (c Index)) (=> (and (ile a b) (ile b c)) (ile a c)))
(axiom index_antisymmetric ((a Index) (b Index)) (=> (and (ile a b) (ile b a)) (= a b)))
(axiom index_total         ((a Index) (b Index)) (or (ile a b) (ile b a)))
(axiom index_zero_is_least ((a Index)) (ile i0 a))
(immutable next (Index Index) Bool free)
(axiom next_is_next ((p Index) (i Index) (j Index)) (=> (next p i) (and (not (ile i p)) (or (ile j p) (ile i j)))))

(immutable nle (Number Number) Bool order)
(immutable n0 () Number least) ; below the number of any request that takes effect
(axiom number_reflexive     ((a Number)) (nle a a))
(axiom number_transitive    ((a Number) (b Number) (c Number)) (=> (and (nle a b) (nle b c)) (nle a c)))
(axiom number_antisymmetric ((a Number) (b Number)) (=> (and (nle a b) (nle b a)) (= a b)))
(axiom number_total         ((a Number) (b Number)) (or (nle a b) (nle b a)))
(axiom number_zero_is_least ((a Number)) (nle n0 a))

(immutable request (Index Client Number) Bool free) ; the entry is this request of this session
(immutable tagged (Index) Bool free)                 ; the entry is a request of some session
(immutable opens (Index Client) Bool free)          ; the entry opens this session
(immutable ended (Client Index) Bool free)          ; the session ended before this entry
(axiom request_is_tagged ((i Index) (c Client) (k Number)) (=> (request i c k) (tagged i)))
(axiom one_request ((i Index) (c Client) (k Number) (d Client) (l Number))
  (=> (and (request i c k) (request i d l)) (and (= c d) (= k l))))
(axiom opened_once ((i Index) (j Index) (c Client)) (=> (and (opens i c) (opens j c)) (= i j)))

(state applied (Store Index) Bool)            ; the last entry that the store applied
(state effect (Store Index) Bool)             ; the entry took effect in the store
(state open (Store Client) Bool)             ; the store has applied the opening of the session
(state answered (Store Client) Number)       ; the number of the session's last request that took effect
(state reached (Index) Bool)                  ; history: some store has applied this entry
(state effect_after (Index Index) Bool)       ; history: `effect` in the first store that applied it, just after
(state open_after (Index Client) Bool)        ; history: `open`, likewise
(state answered_after (Index Client) Number)  ; history: `answered`, likewise

(init (forall ((s Store) (i Index)) (= (applied s i) (= i i0))))
(init (forall ((s Store) (i Index)) (not (effect s i))))
(init (forall ((s Store) (c Client)) (not (open s c))))
(init (forall ((s Store) (c Client)) (= (answered s c) n0)))
(init (forall ((i Index)) (= (reached i) (= i i0))))
(init (forall ((i Index) (j Index)) (not (effect_after i j))))
(init (forall ((i Index) (c Client)) (not (open_after i c))))
(init (forall ((i Index) (c Client)) (= (answered_after i c) n0)))

; --- actions ------------------------------------------------------------------------------------------------------

; A request takes effect only if its number exceeds the last one of its session. The code answers a repeated number with
; the stored reply, and rejects a lower one.
(macro is_new ((s Store) (i Index) (c Client) (k Number))
  (and (open s c) (not (ended c i)) (not (nle k (answered s c)))))

(action apply_request ((s Store) (p Index) (i Index) (c Client) (k Number))
  (paper D§6.3) (core store::apply store::answer_unapplied store::remember)
  (guard next_entry (and (applied s p) (next p i)))
  (guard is_request (request i c k))
  (set applied  ((r Store) (j Index)) (ite (= r s) (= j i) (applied r j)))
  (set effect   ((r Store) (j Index)) (or (effect r j) (and (= r s) (= j i) (is_new s i c k))))
  (set answered ((r Store) (d Client)) (ite (and (= r s) (= d c) (is_new s i c k)) k (answered r d)))
  (set reached  ((a Index)) (or (reached a) (= a i)))
  (set effect_after   ((a Index) (j Index))
    (ite (and (= a i) (not (reached i))) (or (effect s j) (and (= j i) (is_new s i c k))) (effect_after a j)))
  (set open_after     ((a Index) (d Client)) (ite (and (= a i) (not (reached i))) (open s d) (open_after a d)))
  (set answered_after ((a Index) (d Client))
    (ite (and (= a i) (not (reached i))) (ite (and (= d c) (is_new s i c k)) k (answered s d)) (answered_after a d))))

; A command outside a session takes effect each time that it occurs in the log. It may open a session.
(action apply_other ((s Store) (p Index) (i Index))
  (paper §5.3 D§6.3) (core store::apply store::advance)
  (guard next_entry (and (applied s p) (next p i)))
  (guard no_request (not (tagged i)))
  (set applied  ((r Store) (j Index)) (ite (= r s) (= j i) (applied r j)))
  (set effect   ((r Store) (j Index)) (or (effect r j) (and (= r s) (= j i))))
  (set open     ((r Store) (d Client)) (or (open r d) (and (= r s) (opens i d))))
  (set answered ((r Store) (d Client)) (ite (and (= r s) (opens i d)) n0 (answered r d)))
  (set reached  ((a Index)) (or (reached a) (= a i)))
  (set effect_after   ((a Index) (j Index))
    (ite (and (= a i) (not (reached i))) (or (effect s j) (= j i)) (effect_after a j)))
  (set open_after     ((a Index) (d Client))
    (ite (and (= a i) (not (reached i))) (or (open s d) (opens i d)) (open_after a d)))
  (set answered_after ((a Index) (d Client))
    (ite (and (= a i) (not (reached i))) (ite (opens i d) n0 (answered s d)) (answered_after a d))))

; Store s becomes a copy of r, which models both taking and restoring a snapshot. The copy includes the sessions.
(action copy ((s Store) (r Store))
  (paper §7 D§6.3) (core store::snapshot store::restore)
  (set applied  ((a Store) (i Index)) (ite (= a s) (applied r i) (applied a i)))
  (set effect   ((a Store) (i Index)) (ite (= a s) (effect r i) (effect a i)))
  (set open     ((a Store) (c Client)) (ite (= a s) (open r c) (open a c)))
  (set answered ((a Store) (c Client)) (ite (= a s) (answered r c) (answered a c))))

; --- invariants ---------------------------------------------------------------------------------------------------

; A store has at most one last applied index.
(invariant applied_once ((s Store) (i Index) (j Index)) (=> (and (applied s i) (applied s j)) (= i j)))
; Only entries that a store has applied have taken effect in it.
(invariant effect_was_applied ((s Store) (i Index) (a Index)) (=> (and (effect s i) (applied s a)) (ile i a)))
; A session is open in a store only if the store has applied the entry that opens it.
(invariant opened_was_applied ((s Store) (c Client) (i Index) (a Index))
  (=> (and (open s c) (opens i c) (applied s a)) (ile i a)))
; If a request took effect in a store, its session is `open` there, and `answered` is at least its number.
(invariant effect_is_answered ((s Store) (i Index) (c Client) (k Number))
  (=> (and (effect s i) (request i c k)) (and (open s c) (nle k (answered s c)))))
; Within one store, a request takes effect at no more than one index.
(invariant once_in_each_store ((s Store) (i Index) (j Index) (c Client) (k Number))
  (=> (and (effect s i) (effect s j) (request i c k) (request j c k)) (= i j)))

; At each index, every store equals the first store that applied that index.
(macro is_new_after ((p Index) (i Index) (c Client) (k Number))
  (and (open_after p c) (not (ended c i)) (not (nle k (answered_after p c)))))
; `reached` holds the last applied index of every store.
(invariant applied_reached ((s Store) (i Index)) (=> (applied s i) (reached i)))
; A store has the effects and sessions that the first store to apply its last index had at that point.
(invariant store_as_the_first ((s Store) (i Index) (j Index) (c Client))
  (=> (applied s i)
      (and (= (effect s j) (effect_after i j)) (= (open s c) (open_after i c)) (= (answered s c) (answered_after i c)))))
; The recorded state after a request follows from the recorded state before it, as in `apply_request`.
(invariant request_decided_by_entries ((p Index) (i Index) (c Client) (k Number) (j Index) (d Client))
  (=> (and (next p i) (reached i) (request i c k))
      (and (reached p)
           (= (effect_after i j) (or (effect_after p j) (and (= j i) (is_new_after p i c k))))
           (= (open_after i d) (open_after p d))
           (= (answered_after i d) (ite (and (= d c) (is_new_after p i c k)) k (answered_after p d))))))
; The recorded state after any other entry follows from the recorded state before it, as in `apply_other`.
(invariant other_decided_by_entries ((p Index) (i Index) (j Index) (d Client))
  (=> (and (next p i) (reached i) (not (tagged i)))
      (and (reached p)
           (= (effect_after i j) (or (effect_after p j) (= j i)))
           (= (open_after i d) (or (open_after p d) (opens i d)))
           (= (answered_after i d) (ite (opens i d) n0 (answered_after p d))))))

; Every store has a last applied index.
(invariant somewhere ((s Store)) (exists ((a Index)) (applied s a)))
; Every index below a reached one is reached too.
(invariant reached_in_order ((a Index) (b Index)) (=> (and (reached b) (ile a b)) (reached a)))
; Later entries do not change whether an entry took effect.
(invariant effects_stay ((a Index) (b Index) (i Index))
  (=> (and (reached b) (ile a b) (ile i a)) (= (effect_after a i) (effect_after b i))))

; Two stores with the same last applied index agree on which entries took effect.
(theorem same_everywhere ((s Store) (r Store) (a Index) (i Index))
  (=> (and (applied s a) (applied r a)) (= (effect s i) (effect r i))))
; A request takes effect in every store that applies it, if its session is open and its number exceeds all that took
; effect before.
(theorem takes_effect ((s Store) (a Index) (p Index) (i Index) (c Client) (k Number))
  (=> (and (applied s a) (ile i a) (next p i) (request i c k) (is_new_after p i c k)) (effect s i)))
; If a request is in the log twice, no two stores give effect to different copies.
(theorem exactly_once ((s Store) (r Store) (i Index) (j Index) (c Client) (k Number))
  (=> (and (effect s i) (effect r j) (request i c k) (request j c k)) (= i j)))
