;; Remote functions. See docs/vendor/functions.md.
(module
  (memory (export "memory") 17)

  ;; Each call has a new memory, so the input can always be at the same address.
  (func (export "alloc") (param $length i32) (result i32)
    (i32.const 16))

  ;; A result has the output's address in its upper half, and its length in the lower.
  (func $output (param $address i32) (param $length i32) (result i64)
    (i64.or
      (i64.shl (i64.extend_i32_u (local.get $address)) (i64.const 32))
      (i64.extend_i32_u (local.get $length))))

  ;; Returns the input's bytes in reverse order.
  (func (export "reverse") (param $input i32) (param $length i32) (result i64)
    (local $left i32) (local $right i32) (local $byte i32)
    (local.set $left (local.get $input))
    (local.set $right (i32.add (local.get $input) (local.get $length)))
    (loop $next
      (local.set $right (i32.sub (local.get $right) (i32.const 1)))
      (if (i32.lt_u (local.get $left) (local.get $right))
        (then
          (local.set $byte (i32.load8_u (local.get $left)))
          (i32.store8 (local.get $left) (i32.load8_u (local.get $right)))
          (i32.store8 (local.get $right) (local.get $byte))
          (local.set $left (i32.add (local.get $left) (i32.const 1)))
          (br $next))))
    (call $output (local.get $input) (local.get $length))))
