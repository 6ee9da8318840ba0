//! Runs WebAssembly without imports, and with limits on fuel and memory.

use trine_activation::FUNCTION_BYTES_MAX;
use wasmi::ValType::{self, I32, I64};
use wasmi::{
    CompilationMode, Config, Engine, ExternType, Instance, Module, Store, StoreLimits,
    StoreLimitsBuilder, TrapCode,
};

const MEMORY_BYTES_MAX: usize = 64 << 20;
const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Nested calls, and the bytes of their locals and operands. wasmi keeps both on the heap.
const DEPTH_MAX: usize = 50_000;
const STACK_BYTES_MAX: usize = 16 << 20;
/// For a start function and constructors, when a module is checked.
const CHECK_FUEL: u64 = 10_000_000;

/// A compiled module. It has an engine of its own, because an engine never frees code.
pub(super) struct Program(Module);

impl Program {
    /// Reads the binary or the text format.
    pub(super) fn compile(bytes: &[u8]) -> Result<Self, String> {
        let mut config = Config::default();
        // Lazy compilation would charge the first call more fuel than later ones.
        config.consume_fuel(true).compilation_mode(CompilationMode::Eager);
        config.set_max_recursion_depth(DEPTH_MAX).set_max_stack_height(STACK_BYTES_MAX);
        let module = Module::new(&Engine::new(&config), bytes);
        module.map(Self).map_err(|why| format!("This is not a valid WebAssembly module: {why}"))
    }

    /// Checks that the module can be called, and returns the names of its functions.
    pub(super) fn check(&self) -> Result<Vec<String>, String> {
        if let Some(import) = self.0.imports().next() {
            return Err(format!(
                "The module imports {}.{}. Build it without imports, for wasm32-unknown-unknown.",
                import.module(),
                import.name()
            ));
        }
        let has_memory = matches!(self.0.get_export("memory"), Some(ExternType::Memory(_)));
        if !has_memory || !self.exports(&[I32], I32).iter().any(|name| name == "alloc") {
            return Err("Export `memory`, and a function `alloc(i32) -> i32`.".into());
        }
        let functions = self.exports(&[I32, I32], I64);
        if functions.is_empty() {
            return Err("Export at least one function `(i32, i32) -> i64`.".into());
        }
        self.instantiate(CHECK_FUEL)
            .map_err(|why| format!("The module does not start within the limits: {why}."))?;
        Ok(functions)
    }

    /// Calls a function in a new instance. The error is for the caller, so it shows no code.
    pub(super) fn run(&self, function: &str, input: &[u8], fuel: u64) -> Result<Vec<u8>, String> {
        let explain = |error: wasmi::Error| match error.as_trap_code() {
            Some(TrapCode::OutOfFuel) => "it ran too long, and was stopped".to_owned(),
            Some(TrapCode::GrowthOperationLimited) => "it needs over 64 MiB of memory".to_owned(),
            Some(trap) => format!("it trapped: {trap}"),
            None => "it could not be started".to_owned(),
        };
        let (mut store, instance) = self.instantiate(fuel).map_err(explain)?;
        let memory = instance.get_memory(&store, "memory").ok_or("it has no memory")?;
        let alloc = instance.get_typed_func::<u32, u32>(&store, "alloc").map_err(explain)?;
        let call = instance.get_typed_func::<(u32, u32), u64>(&store, function).map_err(explain)?;

        let length = u32::try_from(input.len()).map_err(|_| "its input is too long")?;
        let address = alloc.call(&mut store, length).map_err(explain)?;
        memory
            .write(&mut store, address as usize, input)
            .map_err(|_| "its memory has no room for the input")?;
        let result = call.call(&mut store, (address, length)).map_err(explain)?;
        let (address, length) = ((result >> 32) as usize, result as u32 as usize);
        if length > FUNCTION_BYTES_MAX {
            return Err("its output is longer than 1 MiB".into());
        }
        let output = memory.data(&store).get(address..).and_then(|rest| rest.get(..length));
        Ok(output.ok_or("its output is outside its memory")?.to_vec())
    }

    fn instantiate(&self, fuel: u64) -> Result<(Store<StoreLimits>, Instance), wasmi::Error> {
        let limits = StoreLimitsBuilder::new()
            .memories(1)
            .memory_size(MEMORY_BYTES_MAX)
            .tables(4)
            .table_elements(TABLE_ELEMENTS_MAX)
            .trap_on_grow_failure(true);
        let mut store = Store::new(self.0.engine(), limits.build());
        store.limiter(|limits| limits);
        store.set_fuel(fuel)?;
        let instance = Instance::new(&mut store, &self.0, &[])?;
        // C, C++ and Go put their constructors here.
        if let Some(initialize) = instance.get_func(&store, "_initialize") {
            initialize.typed::<(), ()>(&store)?.call(&mut store, ())?;
        }
        Ok((store, instance))
    }

    /// The names of the exported functions of this type, sorted.
    fn exports(&self, parameters: &[ValType], result: ValType) -> Vec<String> {
        let fits = |kind: &ExternType| {
            kind.func().is_some_and(|it| it.params() == parameters && it.results() == [result])
        };
        let mut names: Vec<_> =
            self.0.exports().filter(|it| fits(it.ty())).map(|it| it.name().to_owned()).collect();
        names.sort();
        names
    }
}
